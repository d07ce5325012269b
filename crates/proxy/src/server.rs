//! The proxy's logins to PostgreSQL on behalf of its clients.

mod login;
pub(crate) mod scram;

use std::cell::RefCell;
use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use rustls_pki_types::ServerName;
use session::message::error_field;
use session::startup::{CancelKey, Startup};
use session::tags::field;
use session::{Login, RunId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use wire::proxy::Run;

use crate::access::ClientAccess;
use crate::agents::{Agents, Route, Target};
use crate::certificates::Certificates;
use crate::metrics::Metrics;
use crate::stream::Stream;

const MIN_RETRY_PAUSE: Duration = Duration::from_millis(20);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How many sessions log in to a new primary at once.
const ATTACHING_AT_ONCE: usize = 16;
/// After this time, a slow login lets another one begin, so that a few cannot hold up all sessions.
const ATTACH_TURN: Duration = Duration::from_millis(500);
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// The agent announces an open run when it has signalled PostgreSQL, which then needs a moment to reload.
const RELOAD_TIME: Duration = Duration::from_secs(1);

pub(crate) struct Credentials {
    pub(crate) route: Route,
    pub(crate) startup: Startup,
    pub(crate) keys: scram::Keys,
    pub(crate) access: Rc<ClientAccess>,
}

pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) run: Run,
    /// That of its pool, while a session has the connection.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
    /// When its login began.
    pub(crate) opened: Instant,
    /// The server process. Weak references tell whether the connection still exists.
    pub(crate) pid: Rc<i32>,
    pub(crate) key: CancelKey,
    pub(crate) address: SocketAddr,
    pub(crate) name: ServerName<'static>,
}

pub(crate) struct LoggedIn {
    pub(crate) connection: Connection,
    pub(crate) login: Login,
    /// The server's whole `NoticeResponse` messages.
    pub(crate) notices: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    #[error("the connection to PostgreSQL failed")]
    Io(#[from] io::Error),
    /// With the body of the `ErrorResponse`.
    #[error("{}", String::from_utf8_lossy(error_field(.0, field::MESSAGE).unwrap_or_default()))]
    Refused(Vec<u8>),
    #[error(
        "pg_hba.conf demands another method than scram-sha-256 or trust for the proxy's address; \
         change it, or connect to the Service pgwrite"
    )]
    Method,
    #[error("the server did not prove that it knows the role's password")]
    Unproved,
    #[error("the server sent an unexpected message")]
    Protocol,
    #[error("the server is not the one that its agent announced")]
    OtherRun,
}

/// A limit on the number of connections. PostgreSQL reports all three with the same SQLSTATE.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum ConnectionLimit {
    Server,
    Role(String),
    Database(String),
}

impl ConnectionLimit {
    pub(crate) fn all_of(startup: &Startup) -> [Self; 3] {
        [Self::Server, Self::Role(startup.user.clone()), Self::Database(startup.database.clone())]
    }
}

impl LoginError {
    fn sqlstate(&self) -> Option<&[u8]> {
        if let Self::Refused(body) = self { error_field(body, field::SQLSTATE) } else { None }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.sqlstate() == Some(b"53300")
    }

    fn reached_limit(&self, startup: &Startup) -> Option<ConnectionLimit> {
        let Self::Refused(body) = self else { return None };
        self.is_full().then(|| match error_field(body, field::ROUTINE) {
            Some(b"InitializeSessionUserId") => ConnectionLimit::Role(startup.user.clone()),
            Some(b"CheckMyDatabase") => ConnectionLimit::Database(startup.database.clone()),
            _ => ConnectionLimit::Server,
        })
    }

    /// Whether another attempt can succeed without anybody's correction.
    fn may_pass(&self, has_just_changed: bool) -> bool {
        match self {
            Self::Io(_) | Self::OtherRun | Self::Protocol => true,
            Self::Method | Self::Unproved => false,
            Self::Refused(_) => match self.sqlstate() {
                // The server is starting, stopping or has crashed, and an event will follow.
                Some(b"57P01" | b"57P02" | b"57P03") => true,
                Some(b"28000") => has_just_changed,
                _ => false,
            },
        }
    }
}

pub(crate) struct Servers {
    agents: Rc<Agents>,
    certificates: Rc<Certificates>,
    metrics: Metrics,
    attaching: Semaphore,
    /// The limits that have refused a login since the pools were last swept.
    pub(crate) reached_limits: RefCell<HashSet<ConnectionLimit>>,
    last_logged: RefCell<(Option<RunId>, String)>,
}

impl Servers {
    pub(crate) fn new(agents: Rc<Agents>, certificates: Rc<Certificates>, metrics: Metrics) -> Self {
        let attaching = Semaphore::new(ATTACHING_AT_ONCE);
        Self {
            agents,
            certificates,
            metrics,
            attaching,
            reached_limits: RefCell::default(),
            last_logged: RefCell::default(),
        }
    }

    /// Makes one attempt. The caller has to apply a timeout.
    pub(crate) async fn log_in(
        &self,
        target: &Target,
        credentials: &Credentials,
    ) -> Result<LoggedIn, LoginError> {
        let outcome = login::log_in(target, credentials, &self.certificates.current().to_postgres).await;
        if let Err(error) = &outcome {
            self.metrics.server_login_failures.inc();
            self.reached_limits.borrow_mut().extend(error.reached_limit(&credentials.startup));
            // The server's text can quote the client's parameters, and is in the server's own log.
            let error = error
                .sqlstate()
                .map_or_else(|| telemetry::report(error), |code| code.escape_ascii().to_string());
            let failure = (Some(target.id), error);
            if self.last_logged.replace(failure.clone()) != failure {
                tracing::warn!(server = %target.server, error = failure.1, "cannot log in to PostgreSQL");
            }
        }
        outcome.inspect(|server| self.agents.backends.add(target.agent, &server.connection.pid))
    }

    /// Whether `error`, which an attempt with `target` has just had, is worth another attempt.
    pub(crate) fn may_pass(&self, error: &LoginError, target: &Target) -> bool {
        error.may_pass(target.since.elapsed() < RELOAD_TIME || !self.agents.is_unchanged(target))
    }

    /// Logs a session in to `run`, and tries again while that can help. The error is the reason for the client.
    pub(crate) async fn attach(&self, run: RunId, credentials: &Credentials) -> Result<LoggedIn, String> {
        let mut backoff = Backoff::default();
        loop {
            let target = self
                .agents
                .wait_for(|| self.agents.find(credentials.route, run).filter(Target::is_open))
                .await;
            let turn = self.attaching.acquire().await;
            if !self.agents.is_unchanged(&target) {
                continue;
            }
            let mut attempt = pin!(timeout(ATTACH_TIMEOUT, self.log_in(&target, credentials)));
            let early = timeout(ATTACH_TURN, &mut attempt).await;
            drop(turn);
            match if let Ok(outcome) = early { outcome } else { attempt.await } {
                Ok(Ok(server)) => return Ok(server),
                // A connection slot can become free while the request is held.
                Ok(Err(error)) if !self.may_pass(&error, &target) && !error.is_full() => {
                    return Err(error.to_string());
                }
                _ => backoff.pause(&self.agents).await,
            }
        }
    }
}

/// The pauses between the attempts of one login.
#[derive(Default)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    /// Each pause is twice as long as the last. News of a run ends it, and makes the next one short.
    pub(crate) async fn pause(&mut self, agents: &Agents) {
        self.0 = (self.0 * 2).clamp(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE);
        if timeout(self.0, agents.watch_news().changed()).await.is_ok() {
            self.0 = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_final_unless_the_server_is_changing_its_state() {
        for (sqlstate, when_settled, after_a_change) in
            [("57P03", true, true), ("28000", false, true), ("28P01", false, false), ("3D000", false, false)]
        {
            let error = LoginError::Refused(format!("SFATAL\0C{sqlstate}\0\0").into_bytes());
            assert_eq!(
                (error.may_pass(false), error.may_pass(true)),
                (when_settled, after_a_change),
                "{sqlstate}"
            );
        }
    }
}

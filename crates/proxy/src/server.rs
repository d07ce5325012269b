//! The proxy's logins to PostgreSQL on behalf of its clients.

pub(crate) mod lines;
mod login;
pub(crate) mod scram;

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use rustls_pki_types::ServerName;
use session::message::error_field;
use session::startup::{CancelKey, Startup};
use session::tags::{field, frontend};
use session::{Login, RunId};
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use wire::proxy::{ConnectionLimit, Run};

use crate::access::ClientAccess;
use crate::agents::{Agents, Route, Target};
use crate::certificates::Certificates;
use crate::metrics::Metrics;
use crate::stream::{self, Stream};
use lines::{Full, Holding, Lines, Waiter};

const MIN_RETRY_PAUSE: Duration = Duration::from_millis(20);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How many sessions log in to a new primary at once.
const ATTACHING_AT_ONCE: usize = 16;
/// After this time, a slow login lets another one begin, so that a few cannot hold up all sessions.
const ATTACH_TURN: Duration = Duration::from_millis(500);
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, the slow first login of a line dissolves it, so that it cannot hold up the others.
const LINE_TURN: Duration = Duration::from_secs(2);
const TERMINATE: [u8; 5] = [frontend::TERMINATE, 0, 0, 0, 4];
/// The agent announces an open run when it has signalled PostgreSQL, which then needs a moment to reload.
const RELOAD_TIME: Duration = Duration::from_secs(1);

pub(crate) struct Credentials {
    pub(crate) route: Route,
    pub(crate) startup: Startup,
    pub(crate) keys: scram::Keys,
    pub(crate) access: Rc<ClientAccess>,
    /// See [`wire::proxy::LoginFacts::is_privileged`].
    pub(crate) is_privileged: bool,
}

impl Credentials {
    /// The limits toward which its connections count.
    pub(crate) fn limits(&self) -> [ConnectionLimit; 3] {
        let Startup { user, database, .. } = &self.startup;
        [
            ConnectionLimit::Server,
            ConnectionLimit::Role(user.clone()),
            ConnectionLimit::Database(database.clone()),
        ]
    }
}

pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) run: Run,
    /// That of its pool, while a session has the connection.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
    /// Whether a session keeps it between transactions. Its pool has a weak reference.
    pub(crate) is_pinned: Rc<Cell<bool>>,
    /// When its login began.
    pub(crate) opened: Instant,
    /// The server process. Weak references tell whether the connection still exists.
    pub(crate) pid: Rc<i32>,
    pub(crate) key: CancelKey,
    pub(crate) address: SocketAddr,
    pub(crate) name: ServerName<'static>,
    /// See [`Lines::count_connection`].
    _holdings: [Holding; 3],
}

pub(crate) struct LoggedIn {
    pub(crate) connection: Connection,
    pub(crate) login: Login,
    /// The server's whole `NoticeResponse` messages.
    pub(crate) notices: Vec<u8>,
}

impl LoggedIn {
    /// A server sends an idle connection nothing but its last error.
    pub(crate) fn is_usable(&mut self) -> bool {
        let (mut byte, mut context) = ([0], Context::from_waker(Waker::noop()));
        let stream = Pin::new(&mut self.connection.stream);
        stream.poll_read(&mut context, &mut ReadBuf::new(&mut byte)).is_pending()
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    #[error("the connection to PostgreSQL failed")]
    Io(#[from] io::Error),
    /// With the body of the `ErrorResponse`.
    #[error("{}", String::from_utf8_lossy(error_field(.0, field::MESSAGE).unwrap_or_default()))]
    Refused(Vec<u8>),
    /// With the body of the `ErrorResponse`, if the server was asked.
    #[error("too many connections for {}", .0.limit)]
    Full(Box<Full>, Option<Vec<u8>>),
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

impl LoginError {
    fn sqlstate(&self) -> Option<&[u8]> {
        if let Self::Refused(body) = self { error_field(body, field::SQLSTATE) } else { None }
    }

    /// A login trigger can raise the same SQLSTATE, so the routine decides.
    fn reached_limit(&self, startup: &Startup) -> Option<ConnectionLimit> {
        let Self::Refused(body) = self else { return None };
        match error_field(body, field::ROUTINE).filter(|_| self.sqlstate() == Some(b"53300"))? {
            b"InitializeSessionUserId" => Some(ConnectionLimit::Role(startup.user.clone())),
            b"CheckMyDatabase" => Some(ConnectionLimit::Database(startup.database.clone())),
            // Since PostgreSQL 17, `BackendInitialize` has the check of `ProcessStartupPacket`.
            b"InitProcess" | b"InitPostgres" | b"BackendInitialize" | b"ProcessStartupPacket" => {
                Some(ConnectionLimit::Server)
            }
            _ => None,
        }
    }

    /// Whether another attempt can succeed without anybody's correction.
    fn may_pass(&self, has_just_changed: bool) -> bool {
        match self {
            Self::Io(_) | Self::OtherRun | Self::Protocol => true,
            Self::Method | Self::Unproved | Self::Full(..) => false,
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
    pub(crate) lines: Lines,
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
            lines: Lines::default(),
            last_logged: RefCell::default(),
        }
    }

    /// Makes one attempt, unless other logins wait for a place. The caller has to apply a timeout.
    pub(crate) async fn log_in(
        &self,
        target: &Target,
        credentials: &Credentials,
        waiter: &mut Waiter,
    ) -> Result<LoggedIn, LoginError> {
        let role = &credentials.startup.user;
        if !waiter.is_first(target.run)
            && !credentials.is_privileged
            && let Some(full) = self.lines.find_reached(target.run, role, &credentials.limits())
        {
            return Err(LoginError::Full(Box::new(full), None));
        }
        let has_replacement = waiter.replaced.is_some();
        if let Some(replaced) = waiter.replaced.take() {
            // PostgreSQL closes its side when the place is free.
            Box::pin(stream::close(replaced, &TERMINATE)).await;
        }
        let certificates = self.certificates.current();
        let mut attempt = pin!(login::log_in(target, credentials, &certificates.to_postgres, &self.lines));
        let outcome = if let Ok(outcome) = timeout(LINE_TURN, &mut attempt).await {
            outcome
        } else {
            waiter.dissolve_lines(&self.lines);
            attempt.await
        };
        let outcome = outcome.map_err(|error| self.note_failure(target, &credentials.startup, error));
        match &outcome {
            Err(LoginError::Full(..)) => {}
            // The shortage may be over, and a line would then make logins wait for each other.
            Ok(_) if !has_replacement => waiter.widen_line(),
            _ => waiter.leave_line(),
        }
        outcome.inspect(|server| self.agents.backends.add(target.agent, &server.connection.pid))
    }

    /// Counts and logs `error`, and turns it into [`LoginError::Full`] if a limit is its cause.
    fn note_failure(&self, target: &Target, startup: &Startup, error: LoginError) -> LoginError {
        self.metrics.server_login_failures.inc();
        // The server's text can quote the client's parameters, and is in the server's own log.
        let text = error
            .sqlstate()
            .map_or_else(|| telemetry::report(&error), |code| code.escape_ascii().to_string());
        let failure = (Some(target.id), text);
        if self.last_logged.replace(failure.clone()) != failure {
            tracing::warn!(server = %target.server, error = failure.1, "cannot log in to PostgreSQL");
        }
        let Some(limit) = error.reached_limit(startup) else { return error };
        self.agents.announce_limit(target, limit.clone());
        let body = if let LoginError::Refused(body) = error { Some(body) } else { None };
        let full = Full { run: target.run, limit, role: startup.user.clone(), at: Instant::now() };
        LoginError::Full(Box::new(full), body)
    }

    /// Whether `error`, which an attempt with `target` has just had, is worth another attempt.
    pub(crate) fn may_pass(&self, error: &LoginError, target: &Target) -> bool {
        error.may_pass(target.since.elapsed() < RELOAD_TIME || !self.agents.is_unchanged(target))
    }

    /// Logs a session in to `run`, and tries again while that can help. After [`LoginError::Full`], the caller can
    /// wait for a place.
    pub(crate) async fn attach(
        &self,
        run: RunId,
        credentials: &Credentials,
        waiter: &mut Waiter,
    ) -> Result<LoggedIn, LoginError> {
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
            let attempt = pin!(timeout(ATTACH_TIMEOUT, self.log_in(&target, credentials, waiter)));
            match in_turn(turn, attempt).await {
                Ok(Ok(server)) => return Ok(server),
                Ok(Err(error)) if !self.may_pass(&error, &target) => return Err(error),
                _ => backoff.pause(&self.agents).await,
            }
        }
    }
}

/// Keeps `turn` while `login` runs, but at most for [`ATTACH_TURN`].
pub(crate) async fn in_turn<T, F: Future>(turn: T, mut login: Pin<&mut F>) -> F::Output {
    let early = timeout(ATTACH_TURN, &mut login).await;
    drop(turn);
    if let Ok(outcome) = early { outcome } else { login.await }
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
    use session::startup::Packet;

    use super::*;

    #[test]
    fn only_postgres_itself_reports_a_limit() {
        let Ok(Packet::Startup(startup)) = Packet::parse(b"\0\x03\0\0user\0app\0\0") else { panic!() };
        for (routine, limit) in [
            ("InitProcess", Some(ConnectionLimit::Server)),
            ("InitializeSessionUserId", Some(ConnectionLimit::Role("app".to_owned()))),
            ("exec_stmt_raise", None),
        ] {
            let error = LoginError::Refused(format!("SFATAL\0C53300\0R{routine}\0\0").into_bytes());
            assert_eq!(error.reached_limit(&startup), limit, "{routine}");
        }
    }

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

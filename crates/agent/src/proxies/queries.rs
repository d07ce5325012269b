//! Answers the logins and confirmations of all proxies, one at a time and over one session.
//!
//! An answer is given only if the same run was open before and after its query.

use std::sync::Arc;
use std::time::Duration;

use postgres::Session;
use postgres::catalog::roles::proxied_login::{Attempt, LoginError, Logins, Refusal};
use postgres::server::{primary_start_time, standby_start_time};
use tokio::sync::{Mutex, broadcast};
use wire::proxy::{ConnectionLimit, Reply, Request, Run};

use super::Proxies;
use super::pending_logins::BegunLogin;
use super::refusals::{RefusalLog, malformed};
use super::verdicts::Verdicts;
use crate::configuration::cluster_config::ClusterConfigWatch;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for the session, before the proxy is told to ask again.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest name of a role or database, in bytes.
pub(super) const MAX_NAME: usize = 63;
/// A proxy that lags by more finds the definitions with its next routine scan.
const MAX_DEFINITIONS: usize = 256;
/// A proxy that lags by more hears of a limit with the next refusal.
const MAX_REACHED_LIMITS: usize = 64;

pub(super) enum Answer {
    Reply(Reply),
    Login(Box<BegunLogin>),
}

pub(super) struct Queries {
    proxies: Proxies,
    cluster_config: ClusterConfigWatch,
    pub(super) refusals: RefusalLog,
    pub(super) verdicts: Arc<Verdicts>,
    /// The databases with new definitions, each with the number of the connection that has told of it.
    pub(super) definitions: broadcast::Sender<(u64, String)>,
    /// The same for the limits on connections that have refused a proxy's login.
    pub(super) reached_limits: broadcast::Sender<(u64, ConnectionLimit)>,
    /// Logins queue here first, so that a confirmation waits for one login at most. This wait has no timeout,
    /// because a login that is asked again would lose its place. Each one ahead of it has timeouts.
    login_turn: Mutex<()>,
    state: Mutex<QueryState>,
}

#[derive(Default)]
struct QueryState {
    /// The run that `session` and `logins` belong to.
    run: Option<Run>,
    session: Option<Session>,
    logins: Option<Logins>,
    is_failing: bool,
    was_used: bool,
}

impl Queries {
    pub(super) fn new(proxies: Proxies, cluster_config: ClusterConfigWatch) -> Self {
        Self {
            verdicts: Arc::new(Verdicts::new(proxies.clone())),
            proxies,
            cluster_config,
            refusals: RefusalLog::default(),
            definitions: broadcast::Sender::new(MAX_DEFINITIONS),
            reached_limits: broadcast::Sender::new(MAX_REACHED_LIMITS),
            login_turn: Mutex::default(),
            state: Mutex::default(),
        }
    }

    pub(super) async fn answer(&self, request: Request) -> Answer {
        self.try_answer(request).await.unwrap_or(Answer::Reply(Reply::Unavailable))
    }

    /// Closes the session whenever it is idle, because it may occupy one of the few connections that are
    /// reserved for superusers. Never returns.
    pub(super) async fn close_idle_sessions(self: Arc<Self>) {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            self.verdicts.close_idle_session();
            let mut state = self.state.lock().await;
            if !std::mem::take(&mut state.was_used) {
                state.session = None;
            }
        }
    }

    async fn try_answer(&self, request: Request) -> Option<Answer> {
        let is_login = matches!(request, Request::BeginLogin { .. });
        let _login_turn = if is_login { Some(self.login_turn.lock().await) } else { None };
        let mut state = tokio::time::timeout(QUEUE_TIMEOUT, self.state.lock()).await.ok()?;
        let is_for_standby = matches!(request, Request::ConfirmStandby(_));
        let open_run = || if is_for_standby { self.proxies.open_standby() } else { self.proxies.open_run() };
        let run = open_run()?;
        if state.run != Some(run) {
            *state = QueryState { run: Some(run), ..QueryState::default() };
        }
        state.was_used = true;
        let answer = self.query(&mut state, run, request).await;
        // Log only the first failure in a row, because proxies keep asking.
        if let (Err(error), false) = (&answer, std::mem::replace(&mut state.is_failing, answer.is_err())) {
            tracing::warn!(error = format!("{error:#}"), "cannot answer a proxy");
        }
        answer.ok().flatten().filter(|_| open_run() == Some(run))
    }

    async fn query(
        &self,
        state: &mut QueryState,
        run: Run,
        request: Request,
    ) -> anyhow::Result<Option<Answer>> {
        let server = &self.proxies.server;
        let session = match state.session.take().filter(Session::is_reusable) {
            Some(session) => session,
            None => Session::open(&server.layout, SQL_TIMEOUT).await?,
        };
        let session = &*state.session.insert(session);
        match request {
            Request::ConfirmRun(asked) => {
                let confirmed = asked == run && primary_start_time(session).await? == Some(run.started);
                Ok(confirmed.then_some(Answer::Reply(Reply::Confirmed)))
            }
            Request::ConfirmStandby(asked) => {
                let confirmed = asked == run && standby_start_time(session).await? == Some(run.started);
                Ok(confirmed.then_some(Answer::Reply(Reply::Confirmed)))
            }
            Request::BeginLogin { user, database, client, tls, client_first_bare } => {
                let logins = match &mut state.logins {
                    Some(logins) => logins,
                    none => none.insert(Logins::new(server.read_mock_nonce().await?)),
                };
                let begin = async {
                    if user.len().max(database.len()) > MAX_NAME {
                        let why = format!("the name of the user or database is longer than {MAX_NAME} bytes");
                        return Err(Refusal::new("08P01", why).into());
                    }
                    let client_nonce = session::scram::client_nonce(&client_first_bare).map_err(malformed)?;
                    let (user, database, client_first_bare) = (&*user, &*database, &*client_first_bare);
                    let attempt =
                        Attempt { user, database, address: client, tls, client_first_bare, client_nonce };
                    logins.begin(session, attempt).await
                };
                match begin.await {
                    Ok(login) => Ok(Some(Answer::Login(Box::new(BegunLogin { login, client })))),
                    Err(LoginError::Refused(refusal)) => {
                        let service = self.cluster_config.settings()?.services.write.clone();
                        let hint = (refusal.needs_direct_connection)
                            .then(|| format!("Connect to the Service {service}, which bypasses the proxy."));
                        Ok(Some(Answer::Reply(self.refusals.refuse(client, refusal, hint))))
                    }
                    Err(error) => Err(error.into()),
                }
            }
            Request::FinishLogin { .. } | Request::Judge(_) => Ok(None),
        }
    }
}

//! The server connections that sessions share in transaction mode.
//!
//! A permit is the right to use one connection. The pool logs in only for a session that has a permit and finds no
//! idle connection, so there are never more connections to one server than permits. Permits go to waiting sessions
//! in order, and so do connections, whether they are new or returned.

use std::cell::{RefCell, RefMut};
use std::collections::{HashMap, VecDeque};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use session::{Login, RunId, Wish};
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use crate::agents::Route;
use crate::metrics::Metrics;
use crate::process::Proxy;
use crate::server::{Connection, Credentials, LoggedIn};

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// For a pool without clients. `DROP DATABASE` waits five seconds for its connections.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How often a login that takes long, for example because of `max_connections`, checks that it is still needed.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

type PoolKey = (Route, Vec<u8>);

pub(crate) struct Pools {
    size: usize,
    waiting: Gauge,
    by_login: RefCell<HashMap<PoolKey, Rc<Pool>>>,
}

/// For the sessions with one route, database, role, password and set of startup parameters.
pub(crate) struct Pool {
    size: usize,
    permits: Arc<Semaphore>,
    waiting: Gauge,
    /// The one that was used last is at the end.
    idle: RefCell<Vec<(Instant, LoggedIn)>>,
    /// What each server has told its last new connection.
    greetings: RefCell<HashMap<RunId, Login>>,
    shortages: RefCell<HashMap<RunId, Shortage>>,
}

/// The sessions that have a permit but no connection to one run. It exists while a login is under way.
#[derive(Default)]
struct Shortage {
    sessions: VecDeque<Claim>,
    /// There are at least as many as sessions.
    logins: usize,
}

struct Claim {
    sender: oneshot::Sender<Result<LoggedIn, String>>,
    /// See [`session::Session::needs_new_connection`]. Such a session has had its turn already, so it goes first.
    needs_new: bool,
}

/// Counts as a waiting session until it is dropped.
struct Waiting<'a>(&'a Gauge);

impl<'a> Waiting<'a> {
    fn new(gauge: &'a Gauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Pools {
    pub(crate) fn new(size: usize, metrics: &Metrics) -> Self {
        Self { size, waiting: metrics.pool_waiting.clone(), by_login: RefCell::default() }
    }

    pub(crate) fn of(&self, credentials: &Credentials) -> Rc<Pool> {
        let key = [&credentials.startup.for_server(), credentials.keys.fingerprint().as_ref()].concat();
        let new = || Pool {
            size: self.size,
            permits: Arc::new(Semaphore::new(self.size)),
            waiting: self.waiting.clone(),
            idle: RefCell::default(),
            greetings: RefCell::default(),
            shortages: RefCell::default(),
        };
        Rc::clone(
            self.by_login.borrow_mut().entry((credentials.route, key)).or_insert_with(|| Rc::new(new())),
        )
    }
}

/// Closes the connections that nobody needs or that have ended, and keeps the metrics current.
pub(crate) async fn keep_sweeping(proxy: Rc<Proxy>) {
    let Some(pools) = &proxy.pools else { return };
    loop {
        sleep(SWEEP_INTERVAL).await;
        let (mut idle, mut used) = (0, 0);
        let is_server_full = proxy.servers.was_full.take();
        pools.by_login.borrow_mut().retain(|(route, _), pool| {
            let is_current = |run| proxy.agents.find(*route, run).is_some();
            pool.greetings.borrow_mut().retain(|run, _| is_current(*run));
            let has_clients = Rc::strong_count(pool) > 1;
            let limit = match (is_server_full, has_clients) {
                (true, _) => SWEEP_INTERVAL,
                (false, false) => UNUSED_TIMEOUT,
                (false, true) => IDLE_TIMEOUT,
            };
            let mut servers = pool.idle.borrow_mut();
            servers.retain_mut(|(since, server)| {
                since.elapsed() < limit && is_current(server.login.run) && is_usable(server)
            });
            idle += servers.len();
            used += pool.size - pool.permits.available_permits();
            !servers.is_empty() || has_clients
        });
        proxy.metrics.pool_idle.set(i64::try_from(idle).unwrap_or(i64::MAX));
        proxy.metrics.pool_used.set(i64::try_from(used).unwrap_or(i64::MAX));
    }
}

impl Pool {
    /// Lets a client log in without a connection.
    pub(crate) fn greeting(&self, run: RunId) -> Option<Login> {
        self.greetings.borrow().get(&run).cloned()
    }

    pub(crate) async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        let _waiting = Waiting::new(&self.waiting);
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    /// Takes a new connection in, and returns its greeting. The caller holds a permit.
    pub(crate) fn add(&self, server: LoggedIn) -> Login {
        self.remember_greeting(&server);
        let greeting = server.login.clone();
        self.hand_out(server.login.run, Ok(server), Instant::now());
        greeting
    }

    /// The error is the reason for the client.
    pub(crate) async fn attach(
        self: Rc<Self>,
        proxy: Rc<Proxy>,
        run: RunId,
        credentials: Rc<Credentials>,
        wish: Wish,
        needs_new: bool,
    ) -> Result<LoggedIn, String> {
        let permit = self.permit().await;
        let _waiting = Waiting::new(&self.waiting);
        let line_up = async |needs_new| {
            self.line_up(&proxy, run, &credentials, needs_new).await.map_err(|ended| ended.to_string())?
        };
        let mut server = match self.take_idle(run, &wish) {
            Some(server) => server,
            None => line_up(false).await?,
        };
        if needs_new && server.login.residue.was_used {
            // This makes room for the new one, in the pool and on the server.
            drop(server);
            server = line_up(true).await?;
        }
        server.connection.permit = permit;
        Ok(server)
    }

    pub(crate) fn release(&self, mut connection: Connection, login: Login, now: Instant) {
        let _permit = connection.permit.take();
        self.hand_out(login.run, Ok(LoggedIn { connection, login, notices: Vec::new() }), now);
    }

    fn line_up(
        self: &Rc<Self>,
        proxy: &Rc<Proxy>,
        run: RunId,
        credentials: &Rc<Credentials>,
        needs_new: bool,
    ) -> oneshot::Receiver<Result<LoggedIn, String>> {
        let (sender, receiver) = oneshot::channel();
        let mut shortage = self.shortage(run);
        let place = if needs_new { 0 } else { shortage.sessions.len() };
        shortage.sessions.insert(place, Claim { sender, needs_new });
        if shortage.logins < shortage.sessions.len() {
            shortage.logins += 1;
            spawn_local(Rc::clone(self).log_in(Rc::clone(proxy), run, Rc::clone(credentials)));
        }
        receiver
    }

    async fn log_in(self: Rc<Self>, proxy: Rc<Proxy>, run: RunId, credentials: Rc<Credentials>) {
        let mut login = pin!(proxy.servers.attach(run, &credentials));
        loop {
            if let Ok(outcome) = timeout(LOOK_INTERVAL, &mut login).await {
                self.hand_out(run, outcome.inspect(|server| self.remember_greeting(server)), Instant::now());
                break;
            }
            let shortage = self.shortage(run);
            if shortage.logins > shortage.sessions.len() {
                break;
            }
        }
        self.shortage(run).logins -= 1;
        self.shortages.borrow_mut().retain(|_, shortage| shortage.logins > 0);
    }

    /// Without the sessions that have given up.
    fn shortage(&self, run: RunId) -> RefMut<'_, Shortage> {
        let mut shortage = RefMut::map(self.shortages.borrow_mut(), |all| all.entry(run).or_default());
        shortage.sessions.retain(|claim| !claim.sender.is_closed());
        shortage
    }

    /// Gives a connection or a refusal to the session that has waited longest.
    fn hand_out(&self, run: RunId, mut outcome: Result<LoggedIn, String>, now: Instant) {
        let mut shortages = self.shortages.borrow_mut();
        let is_used = outcome.as_ref().is_ok_and(|server| server.login.residue.was_used);
        while let Some(Shortage { sessions, .. }) = shortages.get_mut(&run)
            && let Some(place) = sessions.iter().position(|claim| !(claim.needs_new && is_used))
            && let Some(claim) = sessions.remove(place)
        {
            let Err(unwanted) = claim.sender.send(outcome) else { return };
            outcome = unwanted;
        }
        self.idle.borrow_mut().extend(outcome.ok().map(|server| (now, server)));
    }

    fn remember_greeting(&self, server: &LoggedIn) {
        self.greetings.borrow_mut().insert(server.login.run, server.login.clone());
    }

    fn take_idle(&self, run: RunId, wish: &Wish) -> Option<LoggedIn> {
        let mut idle = self.idle.borrow_mut();
        loop {
            let on_run =
                || idle.iter().map(|(_, it)| &it.login).enumerate().rev().filter(|(_, it)| it.run == run);
            let (index, _) =
                on_run().find(|(_, login)| login.residue.suits(wish)).or_else(|| on_run().next())?;
            let (_, mut server) = idle.remove(index);
            if is_usable(&mut server) {
                return Some(server);
            }
        }
    }
}

/// A server sends an idle connection nothing but its last error.
fn is_usable(server: &mut LoggedIn) -> bool {
    let (mut byte, mut context) = ([0], Context::from_waker(Waker::noop()));
    let stream = Pin::new(&mut server.connection.stream);
    stream.poll_read(&mut context, &mut ReadBuf::new(&mut byte)).is_pending()
}

//! The server connections that sessions share in transaction mode.
//!
//! A permit is the right to use one connection. A session with a permit logs in only if no connection is idle, so
//! there are never more connections to one server than permits. Permits go to waiting sessions in order.

use std::cell::RefCell;
use std::collections::HashMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use session::{Login, RunId, Wish};
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use crate::agents::Route;
use crate::metrics::Metrics;
use crate::process::Proxy;
use crate::server::{Connection, Credentials, LoggedIn, Servers};

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// For a pool without clients. `DROP DATABASE` waits five seconds for its connections.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How often a session that cannot log in, for example because of `max_connections`, looks for an idle connection.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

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
}

/// Counts as a waiting session until it is dropped.
struct Waiting<'a>(&'a Gauge);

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
        self.waiting.inc();
        let _waiting = Waiting(&self.waiting);
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    /// Takes a new connection in, and returns its greeting. The caller holds a permit.
    pub(crate) fn add(&self, server: LoggedIn) -> Login {
        self.remember_greeting(&server);
        let greeting = server.login.clone();
        self.idle.borrow_mut().push((Instant::now(), server));
        greeting
    }

    /// The error is the reason for the client.
    pub(crate) async fn attach(
        &self,
        servers: &Servers,
        run: RunId,
        credentials: &Credentials,
        wish: Wish,
    ) -> Result<LoggedIn, String> {
        let permit = self.permit().await;
        let mut login = None;
        let mut server = loop {
            if let Some(server) = self.take_idle(run, &wish) {
                break server;
            }
            let login = login.get_or_insert_with(|| Box::pin(servers.attach(run, credentials)));
            if let Ok(server) = timeout(LOOK_INTERVAL, login).await {
                break server.inspect(|server| self.remember_greeting(server))?;
            }
        };
        server.connection.permit = permit;
        Ok(server)
    }

    pub(crate) fn release(&self, mut connection: Connection, login: Login, now: Instant) {
        let _permit = connection.permit.take();
        self.idle.borrow_mut().push((now, LoggedIn { connection, login, notices: Vec::new() }));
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

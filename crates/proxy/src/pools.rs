//! The server connections that sessions share in transaction mode.
//!
//! A permit is the right to use one connection. A session with a permit logs in only if no connection is idle, so
//! there are never more connections than permits. Permits go to waiting sessions in order.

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

use crate::metrics::Metrics;
use crate::process::Proxy;
use crate::server::{Connection, Credentials, LoggedIn, Servers};

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// For a pool without clients. `DROP DATABASE` waits five seconds for its connections.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How often a session that cannot log in, for example because of `max_connections`, looks for an idle connection.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Pools {
    size: usize,
    waiting: Gauge,
    by_login: RefCell<HashMap<Vec<u8>, Rc<Pool>>>,
}

/// For the sessions with one database, role, password and set of startup parameters.
pub(crate) struct Pool {
    size: usize,
    permits: Arc<Semaphore>,
    waiting: Gauge,
    /// The one that was used last is at the end.
    idle: RefCell<Vec<(Instant, LoggedIn)>>,
    /// What the server has told the last new connection.
    greeting: RefCell<Option<Login>>,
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
            greeting: RefCell::default(),
        };
        Rc::clone(self.by_login.borrow_mut().entry(key).or_insert_with(|| Rc::new(new())))
    }
}

/// Closes the connections that nobody needs or that have ended, and keeps the metrics current.
pub(crate) async fn keep_sweeping(proxy: Rc<Proxy>) {
    let Some(pools) = &proxy.pools else { return };
    loop {
        sleep(SWEEP_INTERVAL).await;
        let (run, mut idle, mut used) = (proxy.agents.primary().map(|primary| primary.run), 0, 0);
        let is_server_full = proxy.servers.was_full.take();
        pools.by_login.borrow_mut().retain(|_, pool| {
            let has_clients = Rc::strong_count(pool) > 1;
            let limit = match (is_server_full, has_clients) {
                (true, _) => SWEEP_INTERVAL,
                (false, false) => UNUSED_TIMEOUT,
                (false, true) => IDLE_TIMEOUT,
            };
            let mut servers = pool.idle.borrow_mut();
            servers.retain_mut(|(since, server)| since.elapsed() < limit && is_usable(server, run));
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
        self.greeting.borrow().clone().filter(|login| login.run == run)
    }

    pub(crate) async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        self.waiting.inc();
        let _waiting = Waiting(&self.waiting);
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    /// Takes a new connection in. The caller holds a permit.
    pub(crate) fn add(&self, server: LoggedIn) {
        self.remember_greeting(&server);
        self.idle.borrow_mut().push((Instant::now(), server));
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
        self.greeting.replace(Some(server.login.clone()));
    }

    fn take_idle(&self, run: RunId, wish: &Wish) -> Option<LoggedIn> {
        let mut idle = self.idle.borrow_mut();
        loop {
            let suitable = idle.iter().rposition(|(_, server)| server.login.residue.suits(wish));
            let index = suitable.or(idle.len().checked_sub(1))?;
            let (_, mut server) = idle.remove(index);
            if is_usable(&mut server, Some(run)) {
                return Some(server);
            }
        }
    }
}

/// A server sends an idle connection nothing but its last error.
fn is_usable(server: &mut LoggedIn, run: Option<RunId>) -> bool {
    let (mut byte, mut context) = ([0], Context::from_waker(Waker::noop()));
    let stream = Pin::new(&mut server.connection.stream);
    Some(server.login.run) == run && stream.poll_read(&mut context, &mut ReadBuf::new(&mut byte)).is_pending()
}

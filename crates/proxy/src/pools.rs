//! The server connections that sessions share in transaction mode.
//!
//! A permit is the right to use one connection. The pool logs in only for a session that has a permit and finds no
//! idle connection, so there are never more connections to one server than permits. Permits go to waiting sessions
//! in order, and so do connections, whether they are new or returned. A session that keeps its connection can
//! trade its permit for one of a second kind.

mod password;
mod sharing;
mod sweep;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use session::{Login, RunId, Wish};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};
use wire::proxy::ConnectionLimit;

use crate::Flags;
use crate::agents::Route;
use crate::metrics::{GaugeGuard, Metrics};
use crate::process::Proxy;
use crate::server::lines::Waiter;
use crate::server::{Connection, Credentials, LoggedIn, LoginError};
pub(crate) use password::PasswordCheck;
use sharing::Attended;
pub(crate) use sweep::keep_sweeping;

/// How long a pool makes do with the connections that it has, after the server has refused another.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(10);
/// How often a login that takes long, for example because of `max_connections`, checks that it is still needed.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

type PoolKey = (Route, Vec<u8>);
/// See [`Connection::is_pinned`]. It ends with the connection.
type IsPinned = Weak<Cell<bool>>;

pub(crate) struct Pools {
    size: usize,
    max_pinned: usize,
    max_age: Duration,
    waiting: Gauge,
    by_login: RefCell<HashMap<PoolKey, Rc<Pool>>>,
}

/// For the sessions with one route, database, role, password and set of startup parameters.
pub(crate) struct Pool {
    permits: Arc<Semaphore>,
    pinned_permits: Arc<Semaphore>,
    max_age: Duration,
    /// See [`wire::proxy::LoginFacts::rights`]. With the time at which a client's login first showed them.
    rights: Cell<(i64, Instant)>,
    password: PasswordCheck,
    refused_at: Cell<Option<Instant>>,
    role: String,
    /// Its connections count towards these limits.
    limits: [ConnectionLimit; 3],
    /// Those in use too.
    connections: RefCell<Vec<(RunId, IsPinned)>>,
    waiting: Gauge,
    /// The one that was used last is at the end.
    idle: RefCell<Vec<(Instant, LoggedIn)>>,
    /// What each server has told its last new connection, with the parameters that it has reloaded since.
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
    /// When it began to wait for its permit.
    since: Instant,
    /// See [`Attended`].
    presence: watch::Sender<()>,
}

impl Pools {
    pub(crate) fn new(size: usize, flags: &Flags, metrics: &Metrics) -> Self {
        let (max_pinned, max_age) = (flags.max_pinned.into(), flags.max_age);
        Self {
            size,
            max_pinned,
            max_age,
            waiting: metrics.pool_waiting.clone(),
            by_login: RefCell::default(),
        }
    }

    /// Returns the pool of a new client. That hands out no connection any more which has logged in with other `rights`.
    pub(crate) fn admit(&self, credentials: &Credentials, rights: i64, password: PasswordCheck) -> Rc<Pool> {
        let key = [&credentials.startup.for_server(), credentials.keys.fingerprint().as_ref()].concat();
        let new = || Pool {
            permits: Arc::new(Semaphore::new(self.size)),
            pinned_permits: Arc::new(Semaphore::new(self.max_pinned)),
            max_age: self.max_age,
            rights: Cell::new((rights, Instant::now())),
            password,
            refused_at: Cell::new(None),
            role: credentials.startup.user.clone(),
            limits: credentials.limits(),
            connections: RefCell::default(),
            waiting: self.waiting.clone(),
            idle: RefCell::default(),
            greetings: RefCell::default(),
            shortages: RefCell::default(),
        };
        let mut pools = self.by_login.borrow_mut();
        let pool = pools.entry((credentials.route, key)).or_insert_with(|| Rc::new(new()));
        if pool.rights.get().0 != rights {
            pool.rights.set((rights, Instant::now()));
            pool.idle.take();
            pool.greetings.take();
        }
        Rc::clone(pool)
    }
}

impl Pool {
    /// Lets a client log in without a connection.
    pub(crate) fn greeting(&self, run: RunId) -> Option<Login> {
        self.greetings.borrow().get(&run).cloned()
    }

    pub(crate) async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        let _waiting = GaugeGuard::new(&self.waiting);
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    /// Takes a new connection in, and returns its greeting. The caller holds a permit.
    pub(crate) fn add(&self, server: LoggedIn) -> Login {
        let greeting = server.login.clone();
        if self.take_in(&server) {
            self.hand_out(server.login.run, Ok(server), Instant::now());
        }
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
        let since = Instant::now();
        let permit = self.permit().await;
        let _waiting = GaugeGuard::new(&self.waiting);
        let line_up = async |needs_new| {
            self.line_up(&proxy, run, &credentials, since, needs_new)
                .await
                .map_err(|ended| ended.to_string())?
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

    pub(crate) fn release(
        self: &Rc<Self>,
        proxy: &Rc<Proxy>,
        connection: Connection,
        login: Login,
        now: Instant,
    ) {
        connection.is_pinned.set(false);
        let retires = self.is_old(&connection, now) && self.password.allow_close(now);
        if self.has_current_rights(&connection) && !retires {
            self.update_greeting(&login);
            self.pass_on(proxy, LoggedIn { connection, login, notices: Vec::new() }, now);
        }
    }

    /// Lets another session have the place of one that keeps its connection, if there is room for both.
    pub(crate) fn pin(&self, connection: &mut Connection) {
        connection.is_pinned.set(true);
        if connection.permit.as_ref().is_some_and(|permit| Arc::ptr_eq(permit.semaphore(), &self.permits))
            && let Ok(permit) = Arc::clone(&self.pinned_permits).try_acquire_owned()
        {
            connection.permit = Some(permit);
        }
    }

    /// A connection that no session has changed has the parameters that a new one would get.
    fn update_greeting(&self, login: &Login) {
        if login.residue.suits(&Wish::default())
            && let Some(greeting) = self.greetings.borrow_mut().get_mut(&login.run)
            && greeting.parameters != login.parameters
        {
            greeting.parameters.clone_from(&login.parameters);
        }
    }

    fn connections_to(&self, run: RunId) -> usize {
        self.connections.borrow().iter().filter(|(to, it)| *to == run && it.strong_count() > 0).count()
    }

    /// Those that another session can expect to get.
    fn unpinned_connections_to(&self, run: RunId) -> usize {
        let connections = self.connections.borrow();
        connections
            .iter()
            .filter(|(to, it)| *to == run && it.upgrade().is_some_and(|is_pinned| !is_pinned.get()))
            .count()
    }

    fn is_old(&self, connection: &Connection, now: Instant) -> bool {
        now.duration_since(connection.opened) >= self.max_age
    }

    fn has_current_rights(&self, connection: &Connection) -> bool {
        connection.opened >= self.rights.get().1
    }

    fn line_up(
        self: &Rc<Self>,
        proxy: &Rc<Proxy>,
        run: RunId,
        credentials: &Rc<Credentials>,
        since: Instant,
        needs_new: bool,
    ) -> oneshot::Receiver<Result<LoggedIn, String>> {
        let (sender, receiver) = oneshot::channel();
        let mut shortage = self.shortage(run);
        let place = if needs_new { 0 } else { shortage.sessions.len() };
        shortage
            .sessions
            .insert(place, Claim { sender, needs_new, since, presence: watch::Sender::default() });
        if shortage.logins < shortage.sessions.len() {
            shortage.logins += 1;
            spawn_local(Rc::clone(self).log_in(Rc::clone(proxy), run, Rc::clone(credentials)));
        }
        receiver
    }

    async fn log_in(self: Rc<Self>, proxy: Rc<Proxy>, run: RunId, credentials: Rc<Credentials>) {
        let attended = Attended::default();
        let mut login = pin!(self.open_connection(&proxy, run, &credentials, &attended));
        loop {
            if let Ok(outcome) = timeout(LOOK_INTERVAL, &mut login).await {
                self.hand_out(run, outcome, Instant::now());
                break;
            }
            let shortage = self.shortage(run);
            if shortage.logins > shortage.sessions.len() && attended.get().is_none() {
                break;
            }
        }
        self.shortage(run).logins -= 1;
        self.shortages.borrow_mut().retain(|_, shortage| shortage.logins > 0);
    }

    /// A refusal, as after a change of the password, ends no session that can wait for an open connection instead.
    async fn open_connection(
        &self,
        proxy: &Proxy,
        run: RunId,
        credentials: &Credentials,
        attended: &Attended,
    ) -> Result<LoggedIn, String> {
        let can_wait = || {
            self.unpinned_connections_to(run) > 0
                && !self.shortage(run).sessions.iter().any(|claim| claim.needs_new)
        };
        let mut waiter = Waiter::default();
        loop {
            while self.refused_at.get().is_some_and(|at| at.elapsed() < PAUSE_AFTER_REFUSAL) && can_wait() {
                waiter.leave_line();
                sleep(LOOK_INTERVAL).await;
            }
            let outcome = proxy.servers.attach(run, credentials, &mut waiter).await;
            match outcome {
                Err(LoginError::Full(full, _)) => {
                    self.wait_for_place(proxy, run, &full, &mut waiter, attended).await;
                }
                Ok(server) if !self.take_in(&server) => {}
                Err(_) if can_wait() => self.refused_at.set(Some(Instant::now())),
                outcome => return outcome.map_err(|error| error.to_string()),
            }
        }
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

    /// Returns false if the rights have changed during the new connection's login.
    fn take_in(&self, LoggedIn { connection, login, .. }: &LoggedIn) -> bool {
        let is_current = self.has_current_rights(connection);
        if is_current {
            self.greetings.borrow_mut().insert(login.run, login.clone());
            self.connections.borrow_mut().push((login.run, Rc::downgrade(&connection.is_pinned)));
        }
        is_current
    }

    fn take_idle(&self, run: RunId, wish: &Wish) -> Option<LoggedIn> {
        let mut idle = self.idle.borrow_mut();
        loop {
            let on_run =
                || idle.iter().map(|(_, it)| &it.login).enumerate().rev().filter(|(_, it)| it.run == run);
            let (index, _) =
                on_run().find(|(_, login)| login.residue.suits(wish)).or_else(|| on_run().next())?;
            let (_, mut server) = idle.remove(index);
            if server.is_usable() {
                return Some(server);
            }
        }
    }
}

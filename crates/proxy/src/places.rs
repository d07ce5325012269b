//! Gives the sessions that have a connection of their own their places on a new primary, before new logins.
//!
//! A session needs a connection only for its next request, but by then new logins could have filled the server. So a
//! new login that finds too few free places calls the idle sessions at that limit, and waits while they log in.
//! Otherwise nothing happens. The count is an estimate, so it refuses nobody: only PostgreSQL does.

use std::cell::RefCell;
use std::collections::HashMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use session::RunId;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use wire::proxy::ConnectionLimit;

use crate::agents::Route;
use crate::process::Proxy;
use crate::server::lines::Waiter;
use crate::server::{Credentials, LoggedIn, in_turn};

/// How many idle sessions log in at once. More would lengthen the pause of those that have a request.
const IDLE_AT_ONCE: usize = 4;
/// How long after their call new logins wait for sessions, whose logins can hang.
const HEAD_START: Duration = Duration::from_secs(5);

/// Sessions that share a limit, and the last primary on which they have a place or were refused one. Each has a
/// receiver. The value says when they were called.
type Group = watch::Sender<Option<Instant>>;

pub(crate) struct Places {
    groups: RefCell<HashMap<(RunId, ConnectionLimit), Group>>,
    idle_turns: Semaphore,
}

/// One session's place on the primary.
pub(crate) struct Place {
    run: RunId,
    groups: [watch::Receiver<Option<Instant>>; 3],
    reservation: Option<Reservation>,
}

/// A login that was begun for a session's next request. Dropping it closes the connection.
pub(crate) struct Reservation {
    /// It is dropped when the session has a request, which ends the wait behind idle sessions.
    idle: oneshot::Sender<()>,
    login: JoinSet<Option<LoggedIn>>,
}

/// A new login calls this before it takes a place. `free` is what the primary `run` had at each of its limits.
pub(crate) async fn let_carried_sessions_pass(
    proxy: &Proxy,
    credentials: &Credentials,
    run: RunId,
    free: [Option<i32>; 3],
) {
    if credentials.route != Route::Write || credentials.is_privileged {
        return;
    }
    // The other proxies are taken to need as many places as this one.
    let proxies = proxy.agents.other_proxies().len() + 1;
    let logins = Rc::strong_count(&proxy.begun_logins) - 1;
    let began = Instant::now();
    for (limit, free) in credentials.limits().iter().zip(free) {
        let Some(free) = free else { continue };
        let room = (usize::try_from(free).unwrap_or(0) / proxies).saturating_sub(logins);
        for group in proxy.places.without_room(run, limit, room) {
            let earlier_call = *group.borrow();
            let called_at = earlier_call.unwrap_or_else(|| {
                let now = Instant::now();
                group.send_replace(Some(now));
                proxy.sessions.wake_all();
                now
            });
            let _ = timeout_at(called_at.min(began) + HEAD_START, group.closed()).await;
        }
    }
}

impl Places {
    pub(crate) fn new() -> Self {
        Self { groups: RefCell::default(), idle_turns: Semaphore::new(IDLE_AT_ONCE) }
    }

    pub(crate) fn hold(&self, run: RunId, limits: [ConnectionLimit; 3]) -> Place {
        let mut all = self.groups.borrow_mut();
        all.retain(|_, group| group.receiver_count() > 0);
        let groups = limits.map(|limit| all.entry((run, limit)).or_default().subscribe());
        Place { run, groups, reservation: None }
    }

    /// The sessions at `limit` that have no place on `run` yet, if they are more than `room`.
    fn without_room(&self, run: RunId, limit: &ConnectionLimit, room: usize) -> Vec<Group> {
        let all = self.groups.borrow();
        let carried = || all.iter().filter(|((on, at), _)| *on < run && at == limit).map(|(_, group)| group);
        let count: usize = carried().map(Group::receiver_count).sum();
        if count > room { carried().cloned().collect() } else { Vec::new() }
    }
}

impl Place {
    /// Begins a login if the open primary `run` is a new one, and the session has been called.
    pub(crate) fn follow(&mut self, proxy: &Rc<Proxy>, credentials: &Rc<Credentials>, run: RunId) {
        if run == self.run {
            return;
        }
        self.reservation = None;
        if self.groups.iter().all(|group| group.borrow().is_none()) {
            return;
        }
        let earlier = std::mem::replace(self, proxy.places.hold(run, credentials.limits())).groups;
        let (proxy, credentials) = (Rc::clone(proxy), Rc::clone(credentials));
        let ((idle, has_request), mut login) = (oneshot::channel(), JoinSet::new());
        login.spawn_local(async move {
            let _earlier = earlier;
            let turn = tokio::select! {
                biased;
                _ = has_request => None,
                turn = proxy.places.idle_turns.acquire() => turn.ok(),
            };
            if credentials.access.is_rejected() {
                return None;
            }
            // After a refusal, the session tries again with its next request. So an idle one stands in no line.
            let mut waiter = Waiter::default();
            let attempts = pin!(proxy.servers.attach(run, &credentials, &mut waiter));
            in_turn(turn, attempts).await.ok()
        });
        self.reservation = Some(Reservation { idle, login });
    }

    pub(crate) fn take_reservation(&mut self, run: RunId) -> Option<Reservation> {
        self.reservation.take().filter(|_| self.run == run)
    }
}

impl Reservation {
    /// `None` if the login was refused, or its connection has ended since.
    pub(crate) async fn claim(self) -> Option<LoggedIn> {
        let Self { idle, mut login } = self;
        drop(idle);
        let mut server = login.join_next().await?.ok()??;
        server.is_usable().then_some(server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_of_earlier_primaries_that_do_not_fit_their_limit_are_called() {
        let places = Places::new();
        let role = |name: &str| ConnectionLimit::Role(name.to_owned());
        let [oldest, _older, _current] = [(1, "a"), (2, "b"), (3, "a")].map(|(run, name)| {
            let database = ConnectionLimit::Database("app".to_owned());
            places.hold(RunId(run), [ConnectionLimit::Server, role(name), database])
        });
        let called = |limit: ConnectionLimit, room: usize| -> usize {
            places.without_room(RunId(3), &limit, room).iter().map(Group::receiver_count).sum()
        };
        assert_eq!([2, 1].map(|room| called(ConnectionLimit::Server, room)), [0, 2]);
        assert_eq!([1, 0].map(|room| called(role("a"), room)), [0, 1]);
        drop(oldest);
        assert_eq!(called(ConnectionLimit::Server, 1), 0);
    }
}

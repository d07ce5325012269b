//! Gives the sessions that have a connection of their own their places on a new primary, before new logins.
//!
//! A session needs a connection only for its next request, but by then new logins could have filled the server. So
//! the proxy logs idle sessions in at once, a few at a time. Counting places instead would need the limits of the
//! server, the role and the database, and the connections of everybody else.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use session::RunId;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use crate::agents::{Route, Target};
use crate::process::Proxy;
use crate::server::lines::Waiter;
use crate::server::{Credentials, LoggedIn};

/// How many idle sessions log in at once. More would lengthen the pause of those that have a request.
const IDLE_AT_ONCE: usize = 4;
/// How long after its opening a primary is kept for carried sessions, whose logins can hang.
const HEAD_START: Duration = Duration::from_secs(5);

pub(crate) struct Places {
    /// Each session has a receiver for the last primary on which it has a place, or was refused one.
    by_run: RefCell<BTreeMap<RunId, watch::Sender<()>>>,
    idle_turns: Semaphore,
}

/// One session's place on the primary.
pub(crate) struct Place {
    run: RunId,
    holder: watch::Receiver<()>,
    reservation: Option<Reservation>,
}

/// A login that was begun for a session's next request. Dropping it closes the connection.
pub(crate) struct Reservation {
    /// It is dropped when the session has a request, which ends the wait behind idle sessions.
    idle: oneshot::Sender<()>,
    login: JoinSet<Option<LoggedIn>>,
}

impl Places {
    pub(crate) fn new() -> Self {
        Self { by_run: RefCell::default(), idle_turns: Semaphore::new(IDLE_AT_ONCE) }
    }

    pub(crate) fn hold(&self, run: RunId) -> Place {
        let mut by_run = self.by_run.borrow_mut();
        by_run.retain(|_, holders| holders.receiver_count() > 0);
        Place { run, holder: by_run.entry(run).or_default().subscribe(), reservation: None }
    }

    /// A new login calls this before it takes a place on `target`.
    pub(crate) async fn let_carried_sessions_pass(&self, target: &Target) {
        if target.route == Route::Write {
            let _ = timeout_at(target.since + HEAD_START, self.wait_for_earlier(target.id)).await;
        }
    }

    async fn wait_for_earlier(&self, run: RunId) {
        let earlier: Vec<_> = self.by_run.borrow().range(..run).map(|(_, holders)| holders.clone()).collect();
        for holders in earlier {
            holders.closed().await;
        }
    }
}

impl Place {
    /// Begins a login if the open primary `run` is a new one.
    pub(crate) fn follow(&mut self, proxy: &Rc<Proxy>, credentials: &Rc<Credentials>, run: RunId) {
        if run == self.run {
            return;
        }
        let earlier = std::mem::replace(self, proxy.places.hold(run)).holder;
        let (proxy, credentials) = (Rc::clone(proxy), Rc::clone(credentials));
        let ((idle, has_request), mut login) = (oneshot::channel(), JoinSet::new());
        login.spawn_local(async move {
            let _earlier = earlier;
            let _turn = tokio::select! {
                biased;
                _ = has_request => None,
                turn = proxy.places.idle_turns.acquire() => turn.ok(),
            };
            if credentials.access.is_rejected() {
                return None;
            }
            // After a refusal, the session tries again with its next request. So an idle one stands in no line.
            proxy.servers.attach(run, &credentials, &mut Waiter::default()).await.ok()
        });
        self.reservation = Some(Reservation { idle, login });
    }

    pub(crate) fn take_reservation(&mut self) -> Option<Reservation> {
        self.reservation.take()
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
    use std::pin::pin;

    use super::*;
    use crate::fixtures::poll_once;

    #[test]
    fn a_login_waits_only_for_the_sessions_of_earlier_primaries() {
        let places = Places::new();
        let [oldest, older, _current] = [1, 2, 3].map(|run| places.hold(RunId(run)));
        assert!(poll_once(pin!(places.wait_for_earlier(RunId(1)))).is_some());
        let mut login = pin!(places.wait_for_earlier(RunId(3)));
        for place in [oldest, older] {
            assert!(poll_once(login.as_mut()).is_none());
            drop(place);
        }
        assert!(poll_once(login).is_some());
    }
}

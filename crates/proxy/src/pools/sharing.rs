//! Pools that have reached a limit on connections wait for places, and give theirs to logins that have waited longer.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use session::RunId;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};
use wire::proxy::Run;

use super::{LOOK_INTERVAL, Pool, Pools};
use crate::process::Proxy;
use crate::server::LoggedIn;
use crate::server::lines::{Full, Line, Waiter};
use crate::stream::Stream;

/// A session first waits this long for its pool's own connections, because moving a place costs a login.
const OWN_POOL_FIRST: Duration = Duration::from_millis(100);
/// A connection that has been idle for this long goes to any role, as it goes to any other proxy.
const SPARE_AFTER: Duration = Duration::from_secs(1);

/// The session for which one of a pool's logins stands in line, and since when that waits. Tied to a session, the
/// login leaves the line when that is served, so a busy pool cannot stay at its front.
#[derive(Default)]
pub(super) struct Attended(RefCell<Option<(Instant, watch::Receiver<()>)>>);

impl Attended {
    /// `None` once the session has a connection, or has given up.
    pub(super) fn get(&self) -> Option<(Instant, watch::Receiver<()>)> {
        self.0.borrow().clone().filter(|(_, presence)| presence.has_changed().is_ok())
    }
}

impl Pools {
    /// Takes the connection that has been idle longest among those that count toward the limit, and that the login may
    /// have.
    pub(crate) async fn give_up_idle(&self, proxy: &Proxy, full: &Full) -> Option<Stream> {
        let mut candidates: Vec<_> = (self.by_login.borrow().values())
            .filter(|pool| pool.limits.contains(&full.limit))
            .filter_map(|pool| Some((pool.longest_idle(full.run)?, Rc::clone(pool))))
            .collect();
        candidates.sort_by_key(|((since, _), _)| *since);
        for ((since, run), pool) in candidates {
            let may_take = |since: Instant| {
                since.elapsed() >= SPARE_AFTER
                    || proxy.servers.lines.may_take(full.run, &full.limit, &full.role, &pool.role)
            };
            if may_take(since) && pool.may_close(proxy, run).await {
                let mut idle = pool.idle.borrow_mut();
                if let Some(index) =
                    idle.iter().position(|(since, it)| it.login.run == run && may_take(*since))
                {
                    return Some(idle.remove(index).1.connection.stream);
                }
            }
        }
        None
    }
}

impl Pool {
    /// Returns when the next attempt of one of the pool's logins is due.
    pub(super) async fn wait_for_place(
        &self,
        proxy: &Proxy,
        run: RunId,
        full: &Full,
        waiter: &mut Waiter,
        attended: &Attended,
    ) {
        loop {
            if attended.get().is_none() {
                waiter.leave_line();
                attended.0.replace(self.attend(run));
            }
            if let Some((since, mut presence)) = attended.get() {
                let wait = async {
                    if self.connections_to(run) > 0 && since.elapsed() < OWN_POOL_FIRST {
                        sleep_until(since + OWN_POOL_FIRST).await;
                    }
                    waiter.wait_for_place(proxy, full, since).await;
                };
                tokio::select! {
                    biased;
                    () = wait => return,
                    _ = presence.changed() => {}
                }
            } else {
                sleep(OWN_POOL_FIRST).await;
            }
            // A pool whose sessions are all served in time must still notice that the limit has been raised.
            if full.at.elapsed() >= LOOK_INTERVAL {
                return waiter.leave_line();
            }
        }
    }

    /// The first session for which no login stands in line yet.
    fn attend(&self, run: RunId) -> Option<(Instant, watch::Receiver<()>)> {
        let shortage = self.shortage(run);
        let claim = shortage.sessions.iter().find(|claim| claim.presence.receiver_count() == 0)?;
        Some((claim.since, claim.presence.subscribe()))
    }

    /// Passes a returned connection on to whoever has waited longest, in this pool or in a line.
    pub(super) fn pass_on(self: &Rc<Self>, proxy: &Rc<Proxy>, mut server: LoggedIn, now: Instant) {
        let run = server.login.run;
        let waiting = proxy.servers.lines.longest_waiting(server.connection.run, &self.role, &self.limits);
        if let Some((_, line)) = waiting.filter(|(since, _)| !self.has_waited_since(run, *since)) {
            spawn_local(Rc::clone(self).give_up(Rc::clone(proxy), line, server));
        } else {
            let _permit = server.connection.permit.take();
            self.hand_out(run, Ok(server), now);
        }
    }

    /// Whether a session that could take a used connection has waited at least `since` then.
    fn has_waited_since(&self, run: RunId, since: Instant) -> bool {
        self.shortages.borrow().get(&run).is_some_and(|shortage| {
            shortage.sessions.iter().any(|it| it.since <= since && !it.needs_new && !it.sender.is_closed())
        })
    }

    async fn give_up(self: Rc<Self>, proxy: Rc<Proxy>, line: Rc<Line>, mut server: LoggedIn) {
        let (run, _permit) = (server.login.run, server.connection.permit.take());
        if self.may_close(&proxy, run).await
            && proxy.servers.lines.may_take(server.connection.run, &line.limit, &line.role, &self.role)
            && let Some(wish) = line.take_wish()
        {
            let _ = wish.send(server.connection.stream);
        } else if self.has_current_rights(&server.connection) {
            self.hand_out(run, Ok(server), Instant::now());
        }
    }

    fn longest_idle(&self, run: Run) -> Option<(Instant, RunId)> {
        let idle = self.idle.borrow();
        let (since, server) = idle.iter().find(|(_, server)| server.connection.run == run)?;
        Some((*since, server.login.run))
    }

    /// Sessions with an old password could open no connection again, so they keep their last unpinned one.
    async fn may_close(&self, proxy: &Proxy, run: RunId) -> bool {
        let is_allowed =
            || self.unpinned_connections_to(run) > 1 || self.password.allow_close(Instant::now());
        if is_allowed() {
            return true;
        }
        if self.password.take_due(Instant::now()) {
            self.password.ask(&proxy.agents, &proxy.access, 1).await;
        }
        is_allowed()
    }
}

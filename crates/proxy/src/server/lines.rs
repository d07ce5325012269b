//! The logins that wait for a place on a server, in one line for each role and limit that has been reached.
//!
//! The proxy counts no places, because other proxies and direct clients take them too. A line begins with a refusal,
//! and ends when no login waits any more. Only the first in a line asks the server again, or takes the place of a
//! pool's connection. But each login that finds room lets two more ask, until one is refused. Roles have their own
//! lines, because a first that may take no connection must not hold up other roles.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};
use wire::proxy::{ConnectionLimit, Run};

use crate::process::Proxy;
use crate::stream::Stream;

/// After this time, a server that has refused a login is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A limit that was found reached.
#[derive(Debug)]
pub(crate) struct Full {
    pub(crate) run: Run,
    pub(crate) limit: ConnectionLimit,
    /// That of the login.
    pub(crate) role: String,
    pub(crate) at: Instant,
}

#[derive(Default)]
pub(crate) struct Lines {
    all: RefCell<Vec<Weak<Line>>>,
    holdings: RefCell<HashMap<(Run, ConnectionLimit, String), Holding>>,
}

/// Each connection of a role that counts toward a limit has a reference.
pub(super) type Holding = Rc<()>;

pub(crate) struct Line {
    run: Run,
    pub(crate) limit: ConnectionLimit,
    pub(crate) role: String,
    refused_at: Cell<Instant>,
    /// It has one permit, and is closed when the line is dissolved.
    first: Arc<Semaphore>,
    /// Each lets one login ask the server before it is the first.
    passes: Semaphore,
    /// Since when the first one waits, and where it takes a connection to close.
    wish: RefCell<Option<(Instant, oneshot::Sender<Stream>)>>,
}

/// What one login keeps between its attempts.
#[derive(Default)]
pub(crate) struct Waiter {
    turn: Option<(Rc<Line>, Turn)>,
    /// The connection whose place it has got. The next attempt closes it first.
    pub(super) replaced: Option<Stream>,
}

/// Why a login in a line may ask the server.
enum Turn {
    /// Every login of a dissolved line is a first, without a permit.
    First { _permit: Option<OwnedSemaphorePermit> },
    /// It keeps its position, in case it is refused.
    Pass(Position),
}

type Position = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>>>>;

impl Lines {
    fn at(&self, run: Run, limits: &[ConnectionLimit]) -> Vec<Rc<Line>> {
        let mut all = self.all.borrow_mut();
        all.retain(|line| line.strong_count() > 0);
        all.iter()
            .filter_map(Weak::upgrade)
            .filter(|it| it.run == run && limits.contains(&it.limit) && !it.first.is_closed())
            .collect()
    }

    /// One of `limits` at which logins wait, so that a new one must not pass them.
    pub(super) fn find_reached(&self, run: Run, role: &str, limits: &[ConnectionLimit]) -> Option<Full> {
        let line = self.at(run, limits).pop()?;
        Some(Full { run, limit: line.limit.clone(), role: role.to_owned(), at: line.refused_at.get() })
    }

    /// A new connection counts for `role` at `limit` while it keeps the result.
    pub(super) fn count_connection(&self, run: Run, limit: ConnectionLimit, role: &str) -> Holding {
        let mut holdings = self.holdings.borrow_mut();
        holdings.retain(|_, holding| Rc::strong_count(holding) > 1);
        Rc::clone(holdings.entry((run, limit, role.to_owned())).or_default())
    }

    /// Whether the role `taker` may have the place of a connection that `giver` still uses. Otherwise a role with many
    /// pools and long transactions would collect all places.
    pub(crate) fn may_take(&self, run: Run, limit: &ConnectionLimit, taker: &str, giver: &str) -> bool {
        let holdings = self.holdings.borrow();
        let held = |role: &str| {
            holdings.get(&(run, limit.clone(), role.to_owned())).map_or(0, |it| Rc::strong_count(it) - 1)
        };
        taker == giver || held(giver) > held(taker)
    }

    /// Of the lines at `limits` that may take from `giver`, the one whose first login has waited longest, and since when.
    pub(crate) fn longest_waiting(
        &self,
        run: Run,
        giver: &str,
        limits: &[ConnectionLimit],
    ) -> Option<(Instant, Rc<Line>)> {
        let waiting = self.at(run, limits).into_iter().filter_map(|line| Some((line.waits_since()?, line)));
        waiting
            .filter(|(_, line)| self.may_take(run, &line.limit, &line.role, giver))
            .min_by_key(|(since, _)| *since)
    }

    fn open(&self, full: &Full) -> Rc<Line> {
        let at_limit = self.at(full.run, std::slice::from_ref(&full.limit));
        let line = at_limit.into_iter().find(|line| line.role == full.role).unwrap_or_else(|| {
            let line = Rc::new(Line {
                run: full.run,
                limit: full.limit.clone(),
                role: full.role.clone(),
                refused_at: Cell::new(full.at),
                first: Arc::new(Semaphore::new(1)),
                passes: Semaphore::new(0),
                wish: RefCell::default(),
            });
            self.all.borrow_mut().push(Rc::downgrade(&line));
            line
        });
        if full.at > line.refused_at.get() {
            line.refused_at.set(full.at);
            line.passes.forget_permits(line.passes.available_permits());
        }
        line
    }
}

impl Line {
    fn dissolve(&self) {
        self.first.close();
        self.wish.take();
    }

    fn waits_since(&self) -> Option<Instant> {
        self.wish.borrow().as_ref().filter(|(_, sender)| !sender.is_closed()).map(|(since, _)| *since)
    }

    /// Where to send a connection whose place the first login may have, if that still waits for one.
    pub(crate) fn take_wish(&self) -> Option<oneshot::Sender<Stream>> {
        self.wish.take().map(|(_, sender)| sender).filter(|sender| !sender.is_closed())
    }
}

impl Waiter {
    /// Whether it is the first of a line on this server, or has a pass.
    pub(crate) fn is_first(&self, run: Run) -> bool {
        self.turn.as_ref().is_some_and(|(line, _)| line.run == run)
    }

    pub(crate) fn leave_line(&mut self) {
        self.turn = None;
    }

    /// Leaves its line after it has found a free place, and lets two other logins ask the server.
    pub(super) fn widen_line(&mut self) {
        let Some((line, turn)) = self.turn.take() else { return };
        // The first also hands on its permit.
        line.passes.add_permits(if matches!(turn, Turn::First { .. }) { 1 } else { 2 });
        // A pass is left only if no login waits for one.
        if line.passes.available_permits() > 0 {
            line.dissolve();
        }
    }

    /// If it is the first of a line, all logins at that limit may ask the server. Those that are refused line up again.
    pub(super) fn dissolve_lines(&mut self, lines: &Lines) {
        if let Some((own, _turn)) = self.turn.take()
            && !own.first.is_closed()
        {
            for line in lines.at(own.run, std::slice::from_ref(&own.limit)) {
                line.dissolve();
            }
        }
    }

    /// Returns when the next attempt is due. Its client waits `since` then.
    pub(crate) async fn wait_for_place(&mut self, proxy: &Proxy, full: &Full, since: Instant) {
        let line = self.become_first(&proxy.servers.lines, full).await;
        let retry_at = line.refused_at.get() + RETRY_PAUSE;
        let has_pass = matches!(self.turn, Some((_, Turn::Pass(_))));
        // An old refusal is no reason to close a connection.
        if has_pass || line.first.is_closed() || Instant::now() >= retry_at {
            return;
        }
        if let Some(pools) = &proxy.pools {
            self.replaced = pools.give_up_idle(proxy, full).await;
        }
        if self.replaced.is_none() {
            let (sender, given) = oneshot::channel();
            line.wish.replace(Some((since, sender)));
            self.replaced = timeout_at(retry_at, given).await.ok().and_then(Result::ok);
        }
    }

    /// Returns earlier if it gets a pass.
    async fn become_first(&mut self, lines: &Lines, full: &Full) -> Rc<Line> {
        let line = lines.open(full);
        self.turn.take_if(|(own, _)| !Rc::ptr_eq(own, &line));
        if matches!(self.turn, Some((_, Turn::First { .. }))) {
            return line;
        }
        let mut position: Position = match self.turn.take() {
            Some((_, Turn::Pass(position))) => position,
            _ => Box::pin(Arc::clone(&line.first).acquire_owned()),
        };
        let first = tokio::select! {
            biased;
            permit = &mut position => Some(Turn::First { _permit: permit.ok() }),
            Ok(pass) = line.passes.acquire() => {
                pass.forget();
                None
            }
        };
        self.turn = Some((Rc::clone(&line), first.unwrap_or(Turn::Pass(position))));
        line
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::fixtures::poll_once;

    const RUN: Run = Run { boot: ha::Boot(1), started: 1 };

    fn role(name: &str) -> Full {
        Full {
            run: RUN,
            limit: ConnectionLimit::Role(name.to_owned()),
            role: name.to_owned(),
            at: Instant::now(),
        }
    }

    #[test]
    fn the_first_keeps_its_turn_until_it_leaves() {
        let (lines, full) = (Lines::default(), role("app"));
        let [mut first, mut second, mut third] = <[Waiter; 3]>::default();
        assert!(poll_once(pin!(first.become_first(&lines, &full))).is_some());
        let mut second = pin!(second.become_first(&lines, &full));
        let mut third = pin!(third.become_first(&lines, &full));
        assert!(poll_once(second.as_mut()).is_none() && poll_once(third.as_mut()).is_none());
        assert!(poll_once(pin!(first.become_first(&lines, &full))).is_some());
        first.leave_line();
        assert!(poll_once(third).is_none());
        assert!(poll_once(second).is_some());
    }

    #[test]
    fn dissolved_lines_let_all_logins_go_and_stop_no_new_one() {
        let lines = Lines::default();
        let [own, foreign] =
            ["app", "other"].map(|name| Full { limit: ConnectionLimit::Server, ..role(name) });
        let [mut first, mut second, mut third, mut other] = <[Waiter; 4]>::default();
        assert!(poll_once(pin!(first.become_first(&lines, &own))).is_some());
        assert!(poll_once(pin!(other.become_first(&lines, &foreign))).is_some());
        let mut second = pin!(second.become_first(&lines, &own));
        let mut third = pin!(third.become_first(&lines, &own));
        assert!(poll_once(second.as_mut()).is_none() && poll_once(third.as_mut()).is_none());
        first.dissolve_lines(&lines);
        assert!(poll_once(third).is_some() && poll_once(second).is_some());
        let is_stopped = || lines.find_reached(RUN, "app", &[ConnectionLimit::Server]).is_some();
        assert!(!is_stopped());

        // A login of the old lines does not end a new one.
        assert!(poll_once(pin!(first.become_first(&lines, &own))).is_some());
        other.dissolve_lines(&lines);
        assert!(is_stopped());
    }

    #[test]
    fn a_free_place_lets_two_logins_ask_and_a_refused_one_keeps_its_position() {
        let (lines, full) = (Lines::default(), role("app"));
        let [mut first, mut second, mut third, mut fourth] = <[Waiter; 4]>::default();
        assert!(poll_once(pin!(first.become_first(&lines, &full))).is_some());
        let mut asking = [&mut second, &mut third].map(|it| Box::pin(it.become_first(&lines, &full)));
        assert!(asking.iter_mut().all(|it| poll_once(it.as_mut()).is_none()));
        let mut fourth = pin!(fourth.become_first(&lines, &full));
        assert!(poll_once(fourth.as_mut()).is_none());
        first.widen_line();
        assert!(asking.iter_mut().all(|it| poll_once(it.as_mut()).is_some()));
        assert!(poll_once(fourth.as_mut()).is_none());
        drop(asking);

        let mut refused = Box::pin(third.become_first(&lines, &full));
        assert!(poll_once(refused.as_mut()).is_none());
        second.leave_line();
        assert!(poll_once(fourth.as_mut()).is_none() && poll_once(refused.as_mut()).is_some());
        drop(refused);
        third.widen_line();
        assert!(poll_once(fourth).is_some());
    }

    #[test]
    fn a_role_gives_only_to_itself_and_to_roles_that_have_fewer() {
        let lines = Lines::default();
        let [first, _second, _third] =
            ["rich", "rich", "poor"].map(|role| lines.count_connection(RUN, ConnectionLimit::Server, role));
        let may_take = |taker, giver| lines.may_take(RUN, &ConnectionLimit::Server, taker, giver);
        assert!(may_take("poor", "rich") && !may_take("rich", "poor"));

        let database = ConnectionLimit::Database("shop".to_owned());
        let _in_database = lines.count_connection(RUN, database.clone(), "poor");
        assert!(lines.may_take(RUN, &database, "rich", "poor"), "it has none in that database");

        drop(first);
        assert!(!may_take("poor", "rich"));
        assert!(may_take("poor", "poor") && may_take("new", "poor"));
    }

    #[test]
    fn a_line_stops_only_the_logins_that_share_its_limit_and_server() {
        let (lines, mut waiter) = (Lines::default(), Waiter::default());
        assert!(poll_once(pin!(waiter.become_first(&lines, &role("app")))).is_some());
        let is_stopped = |run, name: &str| {
            lines.find_reached(run, name, &[ConnectionLimit::Server, role(name).limit]).is_some()
        };
        assert!(is_stopped(RUN, "app"));
        assert!(!is_stopped(RUN, "other") && !is_stopped(Run { started: 2, ..RUN }, "app"));
        waiter.leave_line();
        assert!(!is_stopped(RUN, "app"));
    }
}

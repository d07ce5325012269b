//! What the proxy hears from the members' agents, and what it tells and asks them.

mod backends;
mod confirmation;
mod continuity;
mod definitions;
mod discovery;
mod follower;
mod older_record;
mod readers;
mod subscription;
mod target;
mod verdict;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use rustls_pki_types::ServerName;
use session::{Primary, RunId};
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::Instant;
use wire::proxy::{ConnectionLimit, Phase, ProxyState, RoleEvent};

use crate::Flags;
use crate::certificates::Certificates;
use crate::metrics::Metrics;
use crate::sessions::Mailbox;
use backends::Backends;
use confirmation::Unconfirmed;
use definitions::Definitions;
use follower::Follower;
pub(crate) use readers::Activity;
use readers::Readers;
pub(crate) use subscription::Link;
pub(crate) use target::{Route, Target};

/// Changes with the primary, and whenever that announces a new `pg_hba.conf`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HbaVersion(RunId, Option<u64>);

pub(crate) struct Agents {
    cluster_uid: String,
    member_host: ServerName<'static>,
    certificates: Rc<Certificates>,
    metrics: Metrics,
    /// The addresses that have a subscription, with the time at which each was last named.
    named: RefCell<BTreeMap<SocketAddr, Instant>>,
    /// The connections on which events arrive, each with its last event.
    heard: RefCell<BTreeMap<SocketAddr, (Rc<Link>, RoleEvent)>>,
    follower: RefCell<Follower>,
    /// The primary.
    target: RefCell<Option<Target>>,
    readers: RefCell<Readers>,
    /// Tells of each change of `target` or `readers`.
    news: watch::Sender<()>,
    /// A copy of a part of `target`, which the relay reads at every turn.
    primary: Cell<Option<Primary>>,
    /// Also tells of each change of [`Self::quiet_for`].
    state: watch::Sender<ProxyState>,
    /// How many sessions have a transaction on the primary, without those of `readers`.
    busy_sessions: Cell<usize>,
    unconfirmed_writers: Unconfirmed,
    unconfirmed_readers: Unconfirmed,
    /// Those of other proxies.
    pub(crate) definitions: Definitions,
    /// The limits that have refused other proxies since the pools were last swept.
    pub(crate) reached_limits: RefCell<HashSet<ConnectionLimit>>,
    pub(crate) backends: Backends,
}

impl Agents {
    pub(crate) fn start(
        flags: &Flags,
        state: ProxyState,
        certificates: Rc<Certificates>,
        metrics: Metrics,
    ) -> Rc<Self> {
        let agents = Rc::new(Self {
            cluster_uid: flags.cluster_uid.clone(),
            member_host: flags.member_host.clone(),
            certificates,
            metrics,
            named: RefCell::default(),
            heard: RefCell::default(),
            follower: RefCell::default(),
            target: RefCell::default(),
            readers: RefCell::default(),
            news: watch::Sender::default(),
            primary: Cell::new(None),
            state: watch::Sender::new(state),
            busy_sessions: Cell::new(0),
            unconfirmed_writers: Unconfirmed::default(),
            unconfirmed_readers: Unconfirmed::default(),
            definitions: Definitions::default(),
            reached_limits: RefCell::default(),
            backends: Backends::default(),
        });
        for name in &flags.members {
            spawn_local(discovery::keep_resolving(Rc::clone(&agents), name.clone()));
        }
        for route in [Route::Write, Route::Read] {
            spawn_local(confirmation::keep_confirming(Rc::clone(&agents), route));
        }
        agents
    }

    /// What a session must follow that has followed `current` so far. `None` until there was a primary.
    pub(crate) fn direct(
        &self,
        route: Route,
        current: RunId,
        activity: impl Fn() -> Activity,
    ) -> Option<Primary> {
        match route {
            Route::Write => self.primary.get(),
            Route::Read => Some(self.readers.borrow_mut().direct(current, activity)),
        }
    }

    /// The run with this number, unless it is over.
    pub(crate) fn find(&self, route: Route, id: RunId) -> Option<Target> {
        match route {
            Route::Write => self.target.borrow().clone().filter(|target| target.id == id),
            Route::Read => self.readers.borrow().find(id).cloned(),
        }
    }

    /// Whether the run of `target` still has its phase and term.
    pub(crate) fn is_unchanged(&self, target: &Target) -> bool {
        self.find(target.route, target.id).is_some_and(|now| now.primary() == target.primary())
    }

    pub(crate) fn watch_news(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// Tries `look` at once, and again after each change of a run.
    pub(crate) async fn wait_for<T>(&self, look: impl Fn() -> Option<T>) -> T {
        let mut news = self.watch_news();
        loop {
            if let Some(found) = look() {
                return found;
            }
            // The sender lives as long as `self`.
            let _ = news.changed().await;
        }
    }

    /// Waits for a run that takes new sessions.
    pub(crate) async fn wait_for_open(&self, route: Route) -> Target {
        self.wait_for(|| match route {
            Route::Write => self.target.borrow().clone().filter(Target::is_open),
            Route::Read => self.readers.borrow_mut().choose().cloned(),
        })
        .await
    }

    /// Waits until what was begun with `target` is in vain.
    pub(crate) async fn wait_for_loss(&self, target: &Target) {
        self.wait_for(|| self.find(target.route, target.id).is_none().then_some(())).await;
    }

    /// Waits until a login that was begun with `target` should begin anew.
    pub(crate) async fn wait_for_withdrawal(&self, target: &Target) {
        self.wait_for(|| (!self.takes_logins(target)).then_some(())).await;
    }

    pub(crate) fn takes_logins(&self, target: &Target) -> bool {
        match target.route {
            Route::Write => self.find(target.route, target.id).is_some(),
            Route::Read => self.readers.borrow().takes_sessions(target.id),
        }
    }

    /// The connection to the agent of `target`, if that is heard.
    pub(crate) fn link_to(&self, target: &Target) -> Option<Rc<Link>> {
        self.heard.borrow().get(&target.agent).map(|(link, _)| Rc::clone(link))
    }

    pub(crate) fn link_to_leader(&self) -> Option<Rc<Link>> {
        self.link_to(self.target.borrow().as_ref()?)
    }

    /// `None` while the leader is not heard.
    pub(crate) fn hba_version(&self) -> Option<HbaVersion> {
        let target = self.target.borrow();
        let target = target.as_ref()?;
        self.heard.borrow().get(&target.agent).map(|(_, event)| HbaVersion(target.id, event.hba_written))
    }

    /// Whether the primary serves clients, and has done so for `time`.
    pub(crate) fn has_been_open_for(&self, time: Duration) -> bool {
        self.target.borrow().as_ref().is_some_and(|target| target.is_open() && target.since.elapsed() >= time)
    }

    /// Without a leader, the other proxies find the definition when they scan the next run.
    pub(crate) fn announce_definition(&self, database: &str) {
        if let Some(link) = self.link_to_leader() {
            link.definitions.add(database.to_owned());
        }
    }

    /// Asks the other proxies for the places of their idle connections.
    pub(crate) fn announce_limit(&self, target: &Target, limit: ConnectionLimit) {
        if let Some(link) = self.link_to(target) {
            link.reached_limits.borrow_mut().insert(limit);
        }
    }

    /// Whether a leader says that a Service still leads to this proxy.
    pub(crate) fn is_routed(&self) -> bool {
        let (heard, own) = (self.heard.borrow(), self.state.borrow());
        heard
            .values()
            .filter_map(|(_, event)| event.leader.as_ref())
            .any(|it| it.routed.contains(&own.pod_uid))
    }

    /// False if the primary has stopped, and no member is heard.
    pub(crate) fn may_serve(&self) -> bool {
        !self.heard.borrow().is_empty() || self.target.borrow().as_ref().is_some_and(Target::is_open)
    }

    pub(crate) fn other_proxies(&self) -> BTreeSet<SocketAddr> {
        let (heard, own) = (self.heard.borrow(), self.state.borrow().address);
        heard.values().flat_map(|(_, event)| &event.proxies).copied().filter(|other| *other != own).collect()
    }

    /// Posts exactly one [`crate::sessions::Notice::Confirmed`] to `mailbox`.
    pub(crate) fn confirm(&self, route: Route, run: RunId, mailbox: Rc<Mailbox>) {
        self.unconfirmed(route).add(run, mailbox);
    }

    fn unconfirmed(&self, route: Route) -> &Unconfirmed {
        match route {
            Route::Write => &self.unconfirmed_writers,
            Route::Read => &self.unconfirmed_readers,
        }
    }

    pub(crate) fn stop_serving(&self) {
        self.state.send_modify(|state| state.serving = false);
    }

    /// A session calls this when it begins or ceases to have a transaction on the run `id`.
    pub(crate) fn count_busy(&self, route: Route, id: RunId, is_busy: bool) {
        let is_awaited = match route {
            Route::Read => self.readers.borrow_mut().count_busy(id, is_busy),
            Route::Write => {
                self.busy_sessions.update(|before| if is_busy { before + 1 } else { before - 1 });
                let is_stopping = |primary: Primary| primary.phase == session::Phase::Stopping;
                self.busy_sessions.get() == 0 && self.primary.get().is_some_and(is_stopping)
            }
        };
        if is_awaited {
            self.state.send_modify(|_| {});
        }
    }

    /// The stop of `member`, if that need not wait for this proxy. A session looks at the phase before it reads its
    /// client, so an idle one need not have seen it yet.
    fn quiet_for(&self, member: SocketAddr) -> Option<u64> {
        let (heard, primary) = (self.heard.borrow(), self.target.borrow());
        let event = &heard.get(&member)?.1;
        let of_leader = event.leader.as_ref().map(|leader| (leader.run, leader.phase));
        let of_server = event.server.as_ref().map(|server| (server.run, server.phase));
        let (Some(run), phase @ Phase::Stopping(stop)) =
            of_leader.filter(|it| it.0.is_some()).or(of_server)?
        else {
            return None;
        };
        let primary = primary.as_ref().filter(|primary| primary.run == run);
        let are_writers_quiet = primary.is_none_or(|it| it.phase == phase && self.busy_sessions.get() == 0);
        (are_writers_quiet && self.readers.borrow().are_quiet(run, stop)).then_some(stop)
    }

    fn receive_event(self: &Rc<Self>, from: SocketAddr, link: &Rc<Link>, event: RoleEvent) {
        for &member in event.members.iter().chain([&from]) {
            discovery::subscribe(self, member);
        }
        let mut follower = self.follower.borrow_mut();
        let is_heard = |address| self.heard.borrow().contains_key(&address);
        follower.observe(from, event.leader.as_ref(), is_heard, Instant::now());
        let has_primary_changed = follower.target() != self.target.borrow().as_ref();
        if has_primary_changed {
            self.follow(follower.target(), &event.member);
        }
        let have_readers_changed = self.readers.borrow_mut().observe(
            from,
            event.server.as_ref(),
            follower.readers(),
            Instant::now(),
        );
        if has_primary_changed || have_readers_changed {
            self.news.send_replace(());
            self.state.send_modify(|_| {});
        }
        if self.heard.borrow_mut().insert(from, (Rc::clone(link), event)).is_none() {
            self.count_members();
        }
    }

    fn follow(&self, target: Option<&Target>, member: &str) {
        let Some(target) = target else { return };
        tracing::info!(member, run = target.id.0, phase = ?target.phase, "the primary or its state has changed");
        self.primary.set(Some(target.primary()));
        if self.target.borrow().as_ref().is_some_and(|before| before.run != target.run) {
            self.metrics.primary_changes.inc();
        }
        self.metrics.primary_open.set((target.phase == Phase::Open).into());
        self.target.replace(Some(target.clone()));
    }

    /// Returns whether the member was heard until now.
    fn lose(&self, member: SocketAddr) -> bool {
        let was_heard = self.heard.borrow_mut().remove(&member).is_some();
        self.count_members();
        was_heard
    }

    /// A member with two IP families is heard twice, and counts once.
    fn count_members(&self) {
        let heard = self.heard.borrow();
        let members: BTreeSet<_> = heard.values().map(|(_, event)| &event.member).collect();
        self.metrics.members_heard.set(i64::try_from(members.len()).unwrap_or(i64::MAX));
    }
}

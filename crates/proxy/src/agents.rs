//! What the proxy hears from the members' agents, and what it tells and asks them.

mod confirmation;
mod discovery;
mod follower;
mod subscription;
mod verdict;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;

use rustls_pki_types::ServerName;
use session::{Primary, RunId};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_local;
use tokio::time::Instant;
use wire::proxy::{Phase, ProxyState, RoleEvent};

use crate::Flags;
use crate::certificates::Certificates;
use crate::metrics::Metrics;
use crate::sessions::Mailbox;
use follower::Follower;
pub(crate) use follower::Target;
pub(crate) use subscription::Link;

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
    target: watch::Sender<Option<Target>>,
    /// A copy of a part of `target`, which the relay reads at every turn.
    primary: Cell<Option<Primary>>,
    state: watch::Sender<ProxyState>,
    /// How many sessions have a transaction on the server.
    busy_sessions: Cell<usize>,
    unconfirmed: RefCell<Vec<(RunId, Rc<Mailbox>)>>,
    confirmation_wanted: Notify,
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
            target: watch::Sender::new(None),
            primary: Cell::new(None),
            state: watch::Sender::new(state),
            busy_sessions: Cell::new(0),
            unconfirmed: RefCell::default(),
            confirmation_wanted: Notify::new(),
        });
        for name in &flags.members {
            spawn_local(discovery::keep_resolving(Rc::clone(&agents), name.clone()));
        }
        spawn_local(confirmation::keep_confirming(Rc::clone(&agents)));
        agents
    }

    pub(crate) fn primary(&self) -> Option<Primary> {
        self.primary.get()
    }

    pub(crate) fn watch_target(&self) -> watch::Receiver<Option<Target>> {
        self.target.subscribe()
    }

    /// Waits until the proxy follows a run for which `is_wanted` holds.
    pub(crate) async fn wait_for_target(&self, is_wanted: impl Fn(&Target) -> bool) -> Target {
        let mut targets = self.watch_target();
        let found = targets.wait_for(|target| target.as_ref().is_some_and(&is_wanted)).await;
        match found.ok().and_then(|target| target.clone()) {
            Some(target) => target,
            None => std::future::pending().await,
        }
    }

    /// Waits until what was begun with `target` is in vain.
    pub(crate) async fn wait_for_loss(&self, target: &Target) {
        self.wait_for_target(|now| now.id != target.id).await;
    }

    /// The connection to the agent of `target`, if that is heard.
    pub(crate) fn link_to(&self, target: &Target) -> Option<Rc<Link>> {
        self.heard.borrow().get(&target.agent).map(|(link, _)| Rc::clone(link))
    }

    pub(crate) fn other_proxies(&self) -> BTreeSet<SocketAddr> {
        let (heard, own) = (self.heard.borrow(), self.state.borrow().address);
        heard.values().flat_map(|(_, event)| &event.proxies).copied().filter(|other| *other != own).collect()
    }

    /// Posts exactly one [`crate::sessions::Notice::Confirmed`] to `mailbox`.
    pub(crate) fn confirm(&self, run: RunId, mailbox: Rc<Mailbox>) {
        self.unconfirmed.borrow_mut().push((run, mailbox));
        self.confirmation_wanted.notify_one();
    }

    pub(crate) fn stop_serving(&self) {
        self.state.send_modify(|state| state.serving = false);
    }

    /// A session calls this when it begins or ceases to have a transaction on the server.
    pub(crate) fn count_busy(&self, is_busy: bool) {
        let before = self.busy_sessions.get();
        self.busy_sessions.set(if is_busy { before + 1 } else { before - 1 });
        if self.primary().is_some_and(|primary| primary.phase == session::Phase::Stopping) {
            self.update_quiet();
        }
    }

    /// A session looks at the phase before it reads its client, so an idle one need not have seen it yet.
    fn update_quiet(&self) {
        let quiet_for = match self.target.borrow().as_ref().map(|target| target.phase) {
            Some(Phase::Stopping(attempt)) if self.busy_sessions.get() == 0 => Some(attempt),
            _ => None,
        };
        self.state.send_if_modified(|state| std::mem::replace(&mut state.quiet_for, quiet_for) != quiet_for);
    }

    fn receive_event(self: &Rc<Self>, from: SocketAddr, link: &Rc<Link>, event: RoleEvent) {
        for &member in event.members.iter().chain([&from]) {
            discovery::subscribe(self, member);
        }
        let mut follower = self.follower.borrow_mut();
        let is_heard = |address| self.heard.borrow().contains_key(&address);
        follower.observe(from, event.leader.as_ref(), is_heard, Instant::now());
        if follower.target() != self.target.borrow().as_ref() {
            self.follow(follower.target(), &event.member);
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
        self.target.send_replace(Some(target.clone()));
        self.update_quiet();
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

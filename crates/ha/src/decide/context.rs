//! Holds the state that all steps of a decision share: the agent's view, its memory, and the result so far.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::action::{Action, Purpose, ServerAction, Swap};
use crate::announcement::Announcement;
use crate::decision::{Decision, Reason};
use crate::electorate::Electorate;
use crate::memory::Memory;
use crate::record::{LeaderId, Record};
use crate::rules::Rule;
use crate::types::{Epoch, Instant, MemberId, MemberName, Version};
use crate::view::{Names, Peer, Role, View};
use crate::wait_reasons::Awaited;

/// A peer's announcement counts as fresh up to this age. A peer sends five announcements in that time.
pub(super) const MAX_ANNOUNCEMENT_AGE: Duration = Duration::from_secs(1);

/// The copy of the record on which a decision is based.
///
/// Suppose that the agent cannot read the record, or has heard of a newer one. It then decides with the copy
/// that it has, which may be outdated. In that case `version` is `None`, and no swap can be ordered.
#[derive(Debug, Clone, Copy)]
pub(super) struct Snapshot<'a> {
    pub(super) record: &'a Record,
    pub(super) version: Option<&'a Version>,
    pub(super) confirmed_at: Option<Instant>,
}

pub(super) struct DecisionContext<'a> {
    pub(super) memory: &'a mut Memory,
    pub(super) view: &'a View,
    pub(super) now: Instant,
    pub(super) snapshot: Snapshot<'a>,
    pub(super) out: &'a mut Decision,
}

impl<'a> DecisionContext<'a> {
    pub(super) fn holds(&self, rule: Rule) -> bool {
        self.memory.rules.hold(rule)
    }

    pub(super) fn record(&self) -> &'a Record {
        self.snapshot.record
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.snapshot.record.epoch
    }

    pub(super) fn me(&self) -> &'a MemberId {
        &self.view.member
    }

    pub(super) fn order(&mut self, action: impl Into<Action>) {
        self.out.actions.push(action.into());
    }

    pub(super) fn because(&mut self, reason: Reason) {
        self.out.because.push(reason);
    }

    pub(super) fn wait_for(&mut self, what: Awaited) {
        self.out.because.push(Reason::Waiting { what });
    }

    /// Asks the driver to call `decide` again at this instant at the latest.
    pub(super) fn wake_at(&mut self, at: Instant) {
        if at > self.now {
            self.out.wake_at = Some(self.out.wake_at.map_or(at, |known| known.min(at)));
        }
    }

    /// Orders `action`, unless an action of the same kind was ordered less than `pause` ago. In that case,
    /// returns false and asks the driver to call `decide` again when the pause ends.
    pub(super) fn order_paced(&mut self, pause: Duration, action: ServerAction) -> bool {
        let kind = action.kind();
        let is_due = self.memory.paced(kind, self.now, pause);
        if is_due {
            self.order(action);
        } else if let Some(last) = self.memory.ordered.get(&kind).copied() {
            self.wake_at(last.after(pause));
        }
        is_due
    }

    pub(super) fn may_swap(&self) -> bool {
        self.snapshot.version.is_some()
            && !self.view.swapping
            && !self.out.actions.iter().any(|action| matches!(action, Action::Swap(_)))
    }

    /// Orders a swap that expects the snapshot's version. Returns whether the swap was ordered.
    pub(super) fn swap(&mut self, mut record: Record, purpose: Purpose) -> bool {
        let Some(version) = self.snapshot.version else { return false };
        if !self.may_swap() {
            self.wait_for(Awaited::AnsweredSwap);
            return false;
        }
        record.may_commit_alone = super::lone_commits::is_permitted(self, &record);
        if record.without_renewal() != self.record().without_renewal() {
            record.generation = self.record().generation + 1;
        }
        let swap = Swap { expect: version.clone(), record: Box::new(record), purpose };
        if self.memory.swapped.as_ref().is_none_or(|(known, _)| known != version) {
            self.memory.swapped = Some((version.clone(), self.now));
        }
        self.order(swap);
        true
    }

    /// When this agent first saw the record's epoch.
    pub(super) fn epoch_seen_at(&self) -> Instant {
        self.memory.epoch_seen.map_or(self.now, |(_, at)| at)
    }

    /// This life of the member, as the record would name it if it became the leader.
    pub(super) fn this_life(&self) -> LeaderId {
        LeaderId {
            name: self.me().name.clone(),
            pod_uid: self.view.pod_uid.clone(),
            boot: self.view.boot,
            incarnation: self.me().incarnation,
            node: self.view.node.clone(),
            stopped: false,
        }
    }

    /// Whether the record names this member's current life as the leader.
    pub(super) fn names_this_life(&self) -> bool {
        self.record()
            .leader
            .as_ref()
            .is_some_and(|leader| leader.member() == *self.me() && leader.boot == self.view.boot)
    }

    /// Whether it is certain that no older life of this member still leads. That is so in two cases (§2):
    /// - The record names the current life.
    /// - The current life holds the volume's lock, and the life that the record names ran on the same node or
    ///   has stopped cleanly.
    pub(super) fn excludes_older_lives(&self) -> bool {
        let Some(leader) = self.record().leader.as_ref() else { return false };
        leader.boot == self.view.boot
            || !self.holds(Rule::LeadOnNeedsLock)
            || (self.view.holds_volume_lock && (leader.node == self.view.node || leader.stopped))
    }

    pub(super) fn is_fresh(&self, peer: &Peer) -> bool {
        self.now.since(peer.heard_at) <= MAX_ANNOUNCEMENT_AGE
    }

    pub(super) fn fresh_peers(&self) -> impl Iterator<Item = &'a Announcement> + use<'a> {
        let now = self.now;
        self.view
            .peers
            .values()
            .filter(move |peer| now.since(peer.heard_at) <= MAX_ANNOUNCEMENT_AGE)
            .map(|peer| &peer.announcement)
    }

    /// The peer that the record names as the leader. Its announcement may be from any life of that member.
    pub(super) fn leader_peer(&self) -> Option<&'a Peer> {
        let leader = self.record().leader.as_ref()?;
        self.view.peers.get(&leader.name).filter(|peer| peer.announcement.member == leader.member())
    }

    pub(super) fn is_passive(&self) -> bool {
        match self.view.role {
            Role::Regular => false,
            Role::Reporting => self.holds(Rule::PassiveAbstains),
            Role::Shadow => true,
        }
    }

    pub(super) fn is_electable(&self) -> bool {
        self.may_lead(&self.me().name)
    }

    /// Whether the member of this name is electable. The settings may lag behind a change of a pool's role, so
    /// a member's own word that it is passive overrules them. An old announcement does not, because the name
    /// may belong to a spare by now.
    pub(super) fn may_lead(&self, name: &MemberName) -> bool {
        let is_passive = if *name == self.me().name {
            self.is_passive()
        } else {
            self.view.peers.get(name).is_some_and(|peer| peer.announcement.passive && self.is_fresh(peer))
                && self.holds(Rule::PassiveIsNotElectable)
        };
        !is_passive && self.view.settings.electable.contains(name)
    }

    /// The names of the other members that may lead.
    pub(super) fn electable_peers(&self) -> impl Iterator<Item = &MemberName> {
        self.view.settings.electable.iter().filter(|name| **name != self.me().name && self.may_lead(name))
    }

    /// Like `fresh_peers`, without the passive ones.
    pub(super) fn active_peers(&self) -> impl Iterator<Item = &'a Announcement> + use<'a> {
        self.fresh_peers().filter(|said| !said.passive)
    }

    /// Whether the seals of the members in `sealed` satisfy every electorate of the record.
    ///
    /// An electorate names its standbys and the member that led when it was created. It is satisfied if
    /// enough of the standbys have sealed. Normally it is also satisfied if that one member has sealed.
    ///
    /// But suppose that a leader's pod is deleted by force, and keeps running and acknowledging commits. The
    /// member starts again on another node, with an older copy of the WAL, and seals there. If that seal
    /// were enough, the older copy could win the election, and those commits would be lost.
    ///
    /// So the caller says whose seal is not enough alone. `leader_counts` is false if the current leader's
    /// seal is not enough. `doubtful` lists the former leaders whose seal is not enough (§2, I4).
    pub(super) fn satisfies_electorates(
        &self,
        sealed: &BTreeSet<MemberId>,
        leader_counts: bool,
        doubtful: &BTreeSet<MemberId>,
    ) -> bool {
        let record = self.record();
        let leader = record.leader.as_ref().map(LeaderId::member);
        let missing = usize::from(!self.holds(Rule::EnoughSeals));
        let one = |electorate: &Electorate| {
            let recorded = leader.as_ref() == Some(&electorate.leader);
            // For the current leader, ignore `doubtful`, even if an earlier life of that member created this
            // electorate. The life that the record names was elected, or led on after the older lives had
            // ended. Either way, its WAL holds every commit that was acknowledged in the earlier term.
            let counts = if recorded { leader_counts } else { !doubtful.contains(&electorate.leader) };
            if counts {
                electorate.satisfied_but_for(missing, sealed)
            } else {
                let mut sealed = sealed.clone();
                sealed.remove(&electorate.leader);
                electorate.satisfied_but_for(missing, &sealed)
            }
        };
        if self.holds(Rule::AllElectorates) {
            !record.electorates.is_empty() && record.electorates.iter().all(one)
        } else {
            record.current_electorate().is_some_and(one)
        }
    }
}

/// The `synchronous_standby_names` under which a commit waits for exactly this electorate.
pub fn names_for(electorate: &Electorate) -> Names {
    if electorate.members.is_empty() || electorate.acks == 0 {
        Names::Alone
    } else {
        Names::Quorum {
            members: electorate.members.iter().map(|member| member.incarnation).collect(),
            acks: electorate.acks,
        }
    }
}

//! The invariants, judged from outside with perfect knowledge.
//!
//! The most important one uses a log: the records that somebody may rely on, because a commit was acknowledged
//! or a client could read it. Every later leader must have them all (S1, S8). A violation is part of the state
//! in which it happened, and such a state has no successors.

use crate::knowledge::SwapKind;
use crate::log::Log;
use crate::member_index::{MemberIndex, MemberSet};
use crate::record::{Quorum, Record};
use crate::state::{Server, State, Violation};

impl State {
    /// Remembers the first violated invariant.
    pub(crate) fn broke(&mut self, rule: Violation) {
        self.broken.get_or_insert(rule);
    }

    /// The members whose log begins with this one, by content.
    fn holders(&self, log: &Log) -> MemberSet {
        MemberIndex::ALL.into_iter().filter(|who| self.members.of(*who).log.holds(log)).collect()
    }

    /// The members that are sealed above this epoch and whose log is not longer than this position.
    fn sealed_above(&self, epoch: u8, at_most: Option<ha::Position>) -> MemberSet {
        let sealed = |who: &MemberIndex| {
            let member = self.members.of(*who);
            member.sealed > epoch && at_most.is_none_or(|most| member.log.position() <= most)
        };
        MemberIndex::ALL.into_iter().filter(sealed).collect()
    }

    fn must_hold_all(&mut self, who: MemberIndex) {
        if !self.members.of(who).log.holds(&self.relied) {
            self.broke(Violation::S1S8);
        }
    }

    /// From now on, somebody may rely on everything up to this end of this member's log.
    fn rely_on(&mut self, who: MemberIndex, end: u8) {
        let prefix = self.members.of(who).log.prefix(end);
        if prefix.common(&self.relied) < prefix.end().min(self.relied.end()) {
            self.broke(Violation::S1S8);
            return;
        }
        if prefix.end() > self.relied.end() {
            self.relied = prefix;
        }
        if let Some(leader) = self.record().map(|record| record.leader).filter(|leader| *leader != who) {
            self.must_hold_all(leader);
        }
    }

    /// Judges a swap that replaced `old` by `new`.
    pub(crate) fn swapped(&mut self, who: MemberIndex, old: &Record, new: &Record, why: SwapKind) {
        if new.epoch < old.epoch || new.timeline < old.timeline {
            self.broke(Violation::S4);
        }
        let leads = matches!(why, SwapKind::Win | SwapKind::LeadOn);
        let same_leader = (new.leader, new.boot) == (old.leader, old.boot);
        if leads != (new.epoch > old.epoch) || (!leads && !same_leader) || (leads && new.leader != who) {
            self.broke(Violation::I6);
        }
        if why == SwapKind::Win {
            let end = self.members.of(who).log.position();
            let (all, at_most) =
                (self.sealed_above(old.epoch, None), self.sealed_above(old.epoch, Some(end)));
            if !old.electorates.iter().all(|one| one.satisfied_by(all)) {
                self.broke(Violation::I4);
            } else if !old.electorates.iter().all(|one| one.satisfied_by(at_most)) {
                self.broke(Violation::I5);
            }
        }
        if leads {
            self.must_hold_all(who);
        }
        let left = old.electorates.iter().any(|one| !new.electorates.contains(one));
        let holders = self.holders(&self.relied);
        if left && !new.newest().is_some_and(|newest| newest.acknowledged_by(holders)) {
            self.broke(Violation::I8);
        }
    }

    /// Judges the timeline of a completed promotion.
    pub(crate) fn timeline_used(&mut self, timeline: u8) {
        let bit = 1_u16.checked_shl(u32::from(timeline)).unwrap_or(0);
        if bit == 0 {
            self.broke(Violation::Capacity);
        } else if self.timelines & bit != 0 {
            self.broke(Violation::I11);
        }
        self.timelines |= bit;
    }

    /// Judges the opening of a gate, which makes everything in the log visible (P6).
    pub(crate) fn opened(&mut self, who: MemberIndex) {
        let Server::Primary(primary) = self.members.of(who).server else { return };
        let boot = self.members.of(who).boot;
        if self.record().is_some_and(|record| record.names_life(who, boot)) {
            self.must_hold_all(who);
        }
        self.rely_on(who, primary.first);
    }

    /// Acknowledges commits whose wait has ended. Doing it later would find no more, because only a reply ends
    /// a wait.
    pub(crate) fn acknowledge(&mut self, who: MemberIndex) {
        let member = self.members.of(who);
        let Server::Primary(primary) = member.server else { return };
        let own = member.log.end();
        if !primary.open || own <= primary.first {
            return;
        }
        let by = |names: Quorum| {
            if names.members.is_empty() {
                return own;
            }
            let mut replied: Vec<u8> =
                names.members.iter().filter_map(|standby| self.replied(standby, who)).collect();
            replied.sort_unstable_by(|one, other| other.cmp(one));
            let last = usize::from(names.acks).checked_sub(1).and_then(|nth| replied.get(nth));
            last.copied().unwrap_or(0)
        };
        let until = [Some(primary.names), primary.next]
            .into_iter()
            .flatten()
            .map(|names| (by(names).min(own), names))
            .max_by_key(|(end, _)| *end);
        let Some((end, names)) = until.filter(|(end, _)| *end > primary.first) else { return };
        let prefix = member.log.prefix(end);
        if self.relied.end() < end || prefix.common(&self.relied) < end {
            self.acknowledged_rightly(who, end, names);
            self.rely_on(who, end);
        }
    }

    /// How far this standby has told its primary that it has flushed.
    fn replied(&self, standby: MemberIndex, primary: MemberIndex) -> Option<u8> {
        let stream = self.members.of(standby).stream.filter(|stream| stream.from == primary)?;
        Some(stream.replied)
    }

    fn acknowledged_rightly(&mut self, who: MemberIndex, end: u8, names: Quorum) {
        let member = self.members.of(who);
        let flushed = self.holders(&member.log.prefix(end));
        let mut right =
            names.members.iter().filter(|one| flushed.contains(*one)).count() >= names.acks.into();
        if let Some(record) = self.record().filter(|record| record.names_life(who, member.boot)) {
            right &= record.electorates.iter().any(|one| {
                one.members == names.members && (names.members.is_empty() || one.acks == names.acks)
            });
        }
        if !right {
            self.broke(Violation::I1);
        }
    }
}

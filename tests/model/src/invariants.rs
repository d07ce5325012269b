//! Checks the protocol's invariants, with full knowledge of all members.
//!
//! The most important check uses the log `ModelState::relied`. That log holds the WAL records that clients
//! may rely on, because the commit was acknowledged or its rows were readable. Every later leader must have
//! all of these records (S1, S8). The search does not continue from a state with a violation.

use crate::action::SwapKind;
use crate::log::ModelWal;
use crate::member_index::{MemberIndex, MemberSet};
use crate::record::{ModelRecord, Quorum};
use crate::state::{ModelServer, ModelState, Violation};

impl ModelState {
    pub(crate) fn report_violation(&mut self, rule: Violation) {
        self.broken.get_or_insert(rule);
    }

    /// The members whose own log has `log` as a prefix, or may have had it before it lost WAL.
    fn holders(&self, log: &ModelWal) -> MemberSet {
        MemberIndex::ALL
            .into_iter()
            .filter(|who| self.members.of(*who).log.holds(log) || self.members.of(*who).unproven)
            .collect()
    }

    /// Whether a voter besides `who` has all that clients rely on. The loss of the last such copy is not covered.
    pub(crate) fn has_other_holder(&self, who: MemberIndex) -> bool {
        let electorates = || self.record().into_iter().flat_map(|record| &record.electorates);
        let is_voter = |other| electorates().any(|it| it.leader == other || it.members.contains(other));
        self.holders(&self.relied).iter().any(|other| other != who && is_voter(other))
    }

    /// The members whose seal is above `epoch`. Leaves out those whose log ends after `at_most`, if given.
    fn sealed_above(&self, epoch: u8, at_most: Option<ha::Position>) -> MemberSet {
        let sealed = |who: &MemberIndex| {
            let member = self.members.of(*who);
            member.sealed > epoch && at_most.is_none_or(|most| member.log.position() <= most)
        };
        MemberIndex::ALL.into_iter().filter(sealed).collect()
    }

    fn check_holds_relied_wal(&mut self, who: MemberIndex) {
        if !self.members.of(who).log.holds(&self.relied) {
            self.report_violation(Violation::S1S8);
        }
    }

    /// Marks the member's log up to `end` as relied on by clients.
    fn rely_on(&mut self, who: MemberIndex, end: u8) {
        let prefix = self.members.of(who).log.prefix(end);
        if prefix.common(&self.relied) < prefix.end().min(self.relied.end()) {
            self.report_violation(Violation::S1S8);
            return;
        }
        if prefix.end() > self.relied.end() {
            self.relied = prefix;
        }
        if let Some(leader) = self.record().map(|record| record.leader).filter(|leader| *leader != who)
            && !self.members.of(leader).unproven
        {
            self.check_holds_relied_wal(leader);
        }
    }

    pub(crate) fn check_swap(
        &mut self,
        who: MemberIndex,
        old: &ModelRecord,
        new: &ModelRecord,
        why: SwapKind,
    ) {
        if new.epoch < old.epoch || (new.upgrades.system, new.timeline) < (old.upgrades.system, old.timeline)
        {
            self.report_violation(Violation::S4);
        }
        let leads = matches!(why, SwapKind::Win | SwapKind::LeadOn | SwapKind::CommitUpgrade);
        let same_leader = (new.leader, new.boot) == (old.leader, old.boot);
        if leads != (new.epoch > old.epoch) || (!leads && !same_leader) || (leads && new.leader != who) {
            self.report_violation(Violation::I6);
        }
        if why == SwapKind::Win {
            let end = self.members.of(who).log.position();
            let (all, at_most) =
                (self.sealed_above(old.epoch, None), self.sealed_above(old.epoch, Some(end)));
            if !old.electorates.iter().all(|one| one.satisfied_by(all)) {
                self.report_violation(Violation::I4);
            } else if !old.electorates.iter().all(|one| one.satisfied_by(at_most)) {
                self.report_violation(Violation::I5);
            }
        }
        if leads {
            self.check_holds_relied_wal(who);
        }
        let left = old.electorates.iter().any(|one| !new.electorates.contains(one));
        let holders = self.holders(&self.relied);
        if left && !new.newest().is_some_and(|newest| newest.acknowledged_by(holders)) {
            self.report_violation(Violation::I8);
        }
    }

    /// Checks that no earlier promotion used this timeline, and marks it as used.
    pub(crate) fn claim_timeline(&mut self, timeline: u8) {
        let bit = 1_u16.checked_shl(u32::from(timeline)).unwrap_or(0);
        if bit == 0 {
            self.report_violation(Violation::Capacity);
        } else if self.timelines & bit != 0 {
            self.report_violation(Violation::I11);
        }
        self.timelines |= bit;
    }

    /// Checks the invariants when a primary opens its gate. Clients can then read everything in its log, even
    /// commits that were never acknowledged (P6).
    pub(crate) fn check_gate_opening(&mut self, who: MemberIndex) {
        let ModelServer::Primary(primary) = self.members.of(who).server else { return };
        let boot = self.members.of(who).boot;
        if self.record().is_some_and(|record| record.names_life(who, boot)) {
            self.check_holds_relied_wal(who);
        }
        self.rely_on(who, primary.first);
    }

    /// Acknowledges those commits of the primary `who` that enough standbys report as flushed. The model
    /// acknowledges as early as possible, because a later acknowledgment could not reveal more violations.
    pub(crate) fn acknowledge(&mut self, who: MemberIndex) {
        let member = self.members.of(who);
        let ModelServer::Primary(primary) = member.server else { return };
        let own = member.log.end();
        if !primary.open || own <= primary.first {
            return;
        }
        let confirmed_end = |names: Quorum| {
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
            .map(|names| (confirmed_end(names).min(own), names))
            .max_by_key(|(end, _)| *end);
        let Some((end, names)) = until.filter(|(end, _)| *end > primary.first) else { return };
        let prefix = member.log.prefix(end);
        if self.relied.end() < end || prefix.common(&self.relied) < end {
            self.check_acknowledgment(who, end, names);
            self.rely_on(who, end);
        }
    }

    /// The flush position that the standby last reported to this primary.
    fn replied(&self, standby: MemberIndex, primary: MemberIndex) -> Option<u8> {
        let stream = self.members.of(standby).stream.filter(|stream| stream.from == primary)?;
        Some(stream.replied)
    }

    /// Checks that the primary `who` may acknowledge a commit that ends at `end`. `names` is the primary's
    /// `synchronous_standby_names`. Enough of the standbys in `names` must have flushed the commit. If the
    /// primary is the leader, `names` must also match an electorate in the record (I1).
    fn check_acknowledgment(&mut self, who: MemberIndex, end: u8, names: Quorum) {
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
            self.report_violation(Violation::I1);
        }
    }
}

//! Checks that no client is told of a commit, and none can see it, before a standby has flushed it (S11).
//!
//! A user can choose otherwise: by `whenShort: continue`, by asynchronous mode, by having only one member that can
//! lead, or by forcing a promotion. The check knows that from the user's settings, not from the record's note.

use ha::{Action, Decision, DurabilityMode, Purpose, Record, View, WhenShort};

use crate::member::Member;
use crate::world::World;

impl World {
    /// Call this for each decision of `m`. A choice holds until the leader has a standby again.
    pub(crate) fn note_choice_to_commit_alone(&mut self, m: usize, view: &View, decision: &Decision) {
        let Some(settings) = self.members.get(m).map(|member| &member.settings) else { return };
        // The settings can change while a winner's swap is under way.
        let wins = decision
            .actions
            .iter()
            .any(|it| matches!(it, Action::Swap(swap) if swap.purpose == Purpose::Win));
        if !wins && !self.newest().names(&view.member) && self.newest().leader.is_some() {
            return;
        }
        let is_passive = |name| view.peers.get(name).is_some_and(|peer| peer.announcement.passive);
        self.oracle.may_commit_alone |= settings.when_short == WhenShort::Continue
            || settings.mode == DurabilityMode::Async
            || settings.electable.iter().all(|name| *name == view.member.name || is_passive(name));
    }

    /// Call this when a swap takes effect.
    pub(super) fn note_standby_of(&mut self, record: &Record) {
        self.oracle.may_commit_alone &= record.electorates.iter().any(|it| it.members.is_empty());
    }

    /// Call this when clients of `m` learn of the WAL record at `at` without a standby's acknowledgement.
    pub(crate) fn judge_lone_commit(&mut self, m: usize, at: usize) {
        let Some(record) = self.data(m).and_then(|data| data.wal.at(at)) else { return };
        let volume = self.members.get(m).map(|member| member.volume);
        let has_flushed = |other: &Member| {
            let wal = other.data.as_ref().map(|data| &data.wal);
            Some(other.volume) != volume
                && wal.is_some_and(|wal| wal.flushed >= at && wal.at(at).is_some_and(|it| it.id == record.id))
        };
        if !self.oracle.may_commit_alone && !self.members.iter().any(has_flushed) {
            self.report_violation(format!("S11: clients of pg-{m} rely on {at}, which no standby has"));
        }
    }
}

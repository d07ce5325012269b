//! Checks how much an asynchronous failover lost, by comparing the members' logs, their WAL (§1.2).
//!
//! The winner of an election is at most `maxLag` behind the WAL position that the old leader last stored in
//! the record (A2). A switchover loses nothing while a member with the complete log may still win (A3).

use ha::{Handover, Record};

use crate::dice::SECOND;
use crate::world::World;

/// `maxLag` for this seed, in WAL records. It is either two seconds of writes, which can bar a member from
/// winning, or too large ever to matter.
pub(crate) fn max_lag(seed: u64) -> u64 {
    if seed.is_multiple_of(3) { 1 << 20 } else { 40 }
}

/// How many WAL records the leader may write between two of its heartbeats.
const RECORDS_PER_HEARTBEAT: u64 = 20;
/// A member that wins this soon after a switchover was announced must have the complete log. One with an
/// incomplete log waits ten seconds from when it learns of the switchover. This window is less than ten
/// seconds, because that member's clock may run fast.
const LOSSLESS_WINDOW: u64 = 8 * SECOND;

impl World {
    pub(crate) fn judge_planned(&mut self, handover: Option<&Handover>) {
        self.oracle.planned_at = handover.map(|_| self.now);
    }

    /// Whether every surviving member is more than `maxLag` behind the old leader, so that none may win.
    pub(crate) fn lost_too_much(&self) -> bool {
        let Some((_, written)) = self.api.record.lease_millis.zip(self.api.record.written) else {
            return false;
        };
        // The record has the leader's position at its last lease renewal. The standbys may know a later one
        // from its heartbeats.
        let written = (self.oracle.acknowledged_to as u64 + RECORDS_PER_HEARTBEAT).max(written.0);
        let left = self.members.iter().filter(|member| !member.zombie).filter_map(|it| it.data.as_ref());
        let longest = left.map(|data| data.wal.end() as u64).max().unwrap_or_default();
        written.saturating_sub(longest) > self.settings.max_lag_bytes
    }

    /// Checks A2 and A3 when member `m` wins an election. `old` is the record that it replaced.
    pub(crate) fn judge_lag(&mut self, m: usize, old: &Record) {
        let (Some(_), Some(written), Some(leader)) = (old.lease_millis, old.written, &old.leader) else {
            return;
        };
        let Some(winner) = self.data(m) else { return };
        // Find the old leader by incarnation, because its volume may belong to another member by now. If a
        // zombie (an old server) has that incarnation too, take the log that shares most with the winner's.
        let same = self.members.iter().filter(|member| member.promise.incarnation == leader.incarnation);
        let logs = same.filter_map(|member| Some(&member.data.as_ref()?.wal));
        let Some((held, all)) = logs.map(|log| (winner.wal.common(log), log.flushed)).max() else { return };
        let lacks = written.0.saturating_sub(held as u64);
        let planned = self.oracle.planned_at.is_some_and(|at| self.now.saturating_sub(at) < LOSSLESS_WINDOW);
        if lacks > self.settings.max_lag_bytes {
            self.report_violation(format!("A2: pg-{m} leads without {lacks} records of {written}"));
        } else if old.handover.is_some() && planned && held < all {
            self.report_violation(format!("A3: pg-{m} was planned to lead and has {held} of {all} records"));
        }
    }
}

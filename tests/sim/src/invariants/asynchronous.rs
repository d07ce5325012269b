//! Checks how much an asynchronous failover lost, by comparing the members' WAL (§1.2).
//!
//! The winner of an election must be at most `maxLag` behind the WAL position that the old leader last stored
//! in the record (A2). A switchover must lose nothing as long as a member with all WAL can still win (A3).

use ha::{Handover, Record};

use crate::dice::SECOND;
use crate::world::World;

/// `maxLag` for this seed, in WAL records. Clients write 40 records in about two seconds, so a lagging member
/// can exceed that limit. No member ever exceeds 2^20.
pub(crate) fn max_lag(seed: u64) -> u64 {
    if seed.is_multiple_of(3) { 1 << 20 } else { 40 }
}

/// How many WAL records the leader may write between two of its announcements.
const RECORDS_PER_HEARTBEAT: u64 = 20;
/// A member that wins within this time after the start of a switchover must have all WAL. A member that lacks
/// WAL has to wait ten seconds. The check allows two seconds less, because that member's clock may run fast.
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
        // A standby measures its lag from the highest WAL position of the leader that it knows. The record
        // has the position at the last lease renewal. The leader's last announcement may have a higher one.
        let written = (self.oracle.acknowledged_to as u64 + RECORDS_PER_HEARTBEAT).max(written.0);
        let left = self.members.iter().filter(|member| !member.zombie).filter_map(|it| it.data.as_ref());
        let longest = left.map(|data| data.wal.end() as u64).max().unwrap_or_default();
        written.saturating_sub(longest) > self.settings.max_lag_bytes
    }

    /// Checks the lag of member `m` when it wins an election (A2, A3). `old` is the record before the win.
    pub(crate) fn judge_lag(&mut self, m: usize, old: &Record) {
        let (Some(_), Some(written), Some(leader)) = (old.lease_millis, old.written, &old.leader) else {
            return;
        };
        let Some(winner) = self.data(m) else { return };
        // Find the old leader's log by the incarnation of its volume. A zombie (an old server that still
        // runs) can have the same incarnation. If so, use the log that shares most with the winner's log.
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

//! Checks how much an asynchronous failover lost, by comparing the members' WAL (§1.2).
//!
//! The winner of an election must be at most `maxLag` behind the WAL position that the old leader last stored
//! in the record (A2). A switchover must lose nothing as long as a member with all WAL can still win (A3).

use ha::{Handover, Record};

use crate::dice::SECOND;
use crate::wal::Wal;
use crate::world::World;

/// Chooses `maxLag` for this seed, in WAL records. A third of the seeds get a limit so high that no member
/// ever exceeds it. The others get 40 records. Clients write that many in about two seconds, so in those
/// seeds a member can fall too far behind to win.
pub(crate) fn max_lag(seed: u64) -> u64 {
    if seed.is_multiple_of(3) { 1 << 20 } else { 40 }
}

/// How many WAL records the leader may write between two of its announcements.
const RECORDS_PER_HEARTBEAT: u64 = 20;
/// For this long after the start of a switchover, the winner must have all of the old leader's WAL.
///
/// The protocol lets a member with less WAL win only after ten seconds. But the member measures that time on
/// its own clock, which may run fast. So the check covers only the first eight seconds.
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
        // Estimate the highest position of the leader that a standby may know, because the standby measures
        // its lag from there. Suppose that the leader stores its position in the record, writes more WAL, and
        // announces the new position. Then the standby knows a higher position than the record does. As an
        // upper bound for the announced position, take the last acknowledged commit plus
        // `RECORDS_PER_HEARTBEAT`.
        let written = (self.oracle.acknowledged_to as u64 + RECORDS_PER_HEARTBEAT).max(written.0);
        let left = self.active_members().filter(|(_, it)| !it.zombie).filter_map(|(_, it)| it.data.as_ref());
        let longest = left.map(|data| self.undiverged_end(&data.wal) as u64).max().unwrap_or_default();
        written.saturating_sub(longest) > self.settings.max_lag_bytes
    }

    /// Where `wal` leaves the recorded leader's log, or else its end. Records after that point are not the
    /// leader's, so they do not lessen a lag.
    fn undiverged_end(&self, wal: &Wal) -> usize {
        let leader = self.api.record.leader.as_ref().map(|leader| leader.incarnation);
        let lives = self.members.iter().filter(|member| Some(member.promise.incarnation) == leader);
        let logs = lives.filter_map(|member| Some(&member.data.as_ref()?.wal));
        let ends = logs.map(|log| {
            let common = wal.common(log);
            // The leader's pod may have moved to an older copy of its volume, which a standby is ahead of.
            if common == log.end() { wal.end() } else { common }
        });
        ends.max().unwrap_or(wal.end())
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
        // That log no longer shows what the leader wrote, and the leader itself may lead again after a while.
        if same.clone().any(|member| self.is_shortened(member)) {
            return;
        }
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

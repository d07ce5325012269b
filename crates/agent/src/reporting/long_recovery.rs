//! Detects a member that is unready only because it has a lot to replay, rewind or clone.
//!
//! The operator reverts a roll-out if the first updated member stays unready for five minutes. A large
//! database may need longer even if the new pod template is fine. So a member that makes progress reports
//! `recovering`, and the operator keeps waiting for it.

use std::time::Duration;

use ha::{Instant, Lsn, Postgres};

/// Shorter recoveries are not reported, because each report is a write to the API server.
const REPORTED_AFTER: Duration = Duration::from_secs(60);
/// A member keeps reporting `recovering` for this long after its last progress. This bridges the pauses
/// between acts, and the delay until the kubelet sees that the member is ready.
const REPORT_LASTS: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct LongRecovery {
    since: Option<Instant>,
    advanced_at: Option<Instant>,
    replayed: Option<Lsn>,
}

impl LongRecovery {
    /// Returns whether the member should report `recovering`. `is_underway` is true if the member is not
    /// ready yet and none of its acts keeps failing.
    pub(crate) fn observe(&mut self, postgres: &Postgres, is_underway: bool, now: Instant) -> bool {
        let advances = match postgres {
            // A clone, rewind or start is aborted if it stalls. So if it still runs, it makes progress.
            Postgres::Busy { .. } | Postgres::Starting => true,
            // Count streaming as progress while the standby rejects connections. A restarted standby rejects
            // them for as long as a transaction with more than 64 subtransactions is open on the leader, even
            // though it has not stalled (P29).
            Postgres::Standby(standby) if !standby.answers && standby.streaming => true,
            // Crash recovery does not move the position, which is known only while replay advances.
            Postgres::Standby(standby) if !standby.answers && standby.replayed.is_some() => true,
            Postgres::Standby(standby) => {
                // If the agent cannot connect to the standby, `received` holds the replay position from the
                // control file.
                let replayed = standby.replayed.or(standby.received);
                std::mem::replace(&mut self.replayed, replayed) < replayed
            }
            Postgres::Unknown { .. } | Postgres::Absent | Postgres::Stopped(_) | Postgres::Primary(_) => {
                false
            }
        };
        self.since = is_underway.then(|| self.since.unwrap_or(now));
        if advances && self.since.is_some_and(|since| now.since(since) >= REPORTED_AFTER) {
            self.advanced_at = Some(now);
        }
        self.advanced_at.is_some_and(|at| now.since(at) < REPORT_LASTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn a_member_recovers_for_as_long_as_it_advances() {
        let mut recovery = LongRecovery::default();
        let mut at = |second, postgres: &Postgres, is_underway| {
            recovery.observe(postgres, is_underway, fixtures::seconds(second))
        };
        let replayed = |lsn| {
            let Postgres::Standby(standby) = fixtures::standby(None) else { unreachable!() };
            Postgres::Standby(ha::Standby { replayed: Some(Lsn(lsn)), ..standby })
        };
        let cloning = Postgres::Busy { with: "clone".to_owned() };
        assert!(!at(0, &cloning, true) && at(60, &cloning, true) && at(30_000, &cloning, true));
        assert!(at(30_100, &replayed(1), true) && at(30_200, &replayed(2), true));
        assert!(!at(30_300, &replayed(2), true), "replay has stalled");
        assert!(at(30_400, &replayed(3), true) && at(30_401, &replayed(4), false), "the kubelet lags");
        assert!(!at(30_500, &cloning, false), "the clone fails again and again");
    }
}

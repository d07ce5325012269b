//! Measures for how long the leader's standbys have acknowledged nothing that a commit needs.
//!
//! Counting the sessions that wait would not work: a busy cluster always has some, and a stalled one may have
//! none.

use std::time::Duration;

use api::ProblemCode;
use ha::{Gate, Instant, Lsn, Names, Postgres, Primary};

use super::{MAX_CHARS, Problem};

/// Longer than a leader with default settings needs to give up a silent standby and commit alone.
const REPORTED_AFTER: Duration = Duration::from_secs(15);
/// After a longer gap between two observations, the agent itself was frozen and its view may be old.
const MAX_STEP: Duration = Duration::from_secs(2);
const TEXT: &str = "commits wait, because too few standbys acknowledge WAL; check their pods, disks and network, \
                    and see docs/failover.md#a-standby-fails";
const UNKNOWN_NAMES_TEXT: &str = "commits may wait, because the agent cannot put synchronous_standby_names into \
                                  effect; see docs/reference/waiting-commits.md";

#[derive(Debug, Default)]
pub(in crate::reporting) struct CommitStall {
    acknowledged: Option<Lsn>,
    observed_at: Option<Instant>,
    lasted: Duration,
    are_names_unknown: bool,
}

impl CommitStall {
    /// Returns how long the stall has lasted.
    pub(in crate::reporting) fn observe(&mut self, postgres: &Postgres, now: Instant) -> Duration {
        let step = self.observed_at.replace(now).map_or(Duration::ZERO, |last| now.since(last).min(MAX_STEP));
        match postgres {
            Postgres::Primary(primary) if primary.gate == Gate::Open => self.observe_primary(primary, step),
            Postgres::Unknown { .. } | Postgres::Busy { .. } => {}
            _ => *self = Self::default(),
        }
        self.lasted
    }

    fn observe_primary(&mut self, primary: &Primary, step: Duration) {
        self.are_names_unknown = primary.names == Names::Unknown;
        let acknowledged = match &primary.names {
            // A change of the names that fails halfway leaves the placeholder in effect.
            Names::Unknown | Names::Placeholder => None,
            Names::Alone => Some(primary.flushed),
            Names::Quorum { members, acks } => {
                // A standby releases no commit while it catches up or has no position (P14).
                let senders = members.iter().filter_map(|member| primary.walsenders.get(member));
                let mut flushed: Vec<Lsn> =
                    senders.filter(|it| it.streaming).filter_map(|it| it.flushed).collect();
                flushed.sort_unstable();
                flushed.into_iter().nth_back((*acks as usize).saturating_sub(1))
            }
        };
        let is_flowing = acknowledged >= Some(primary.flushed) || acknowledged > self.acknowledged;
        self.lasted = if is_flowing { Duration::ZERO } else { self.lasted + step };
        self.acknowledged = acknowledged.or(self.acknowledged);
    }

    /// Puts a lasting stall in front of the member's other problem.
    pub(in crate::reporting) fn add_to(&self, other: Option<Problem>) -> Option<Problem> {
        if self.lasted < REPORTED_AFTER {
            return other;
        }
        let stall = if self.are_names_unknown { UNKNOWN_NAMES_TEXT } else { TEXT };
        let text = other.map_or_else(|| stall.to_owned(), |other| format!("{stall}; {}", other.text));
        Some(Problem { code: ProblemCode::CommitsWait, text: text.chars().take(MAX_CHARS).collect() })
    }
}

#[cfg(test)]
mod tests {
    use ha::{Incarnation, Walsender};

    use super::*;
    use crate::fixtures::{self, seconds};

    /// A primary at position 1000 that waits for `acks` of the first two standbys.
    fn primary(acks: u32, standbys: &[u64]) -> Postgres {
        let Postgres::Primary(mut primary) = fixtures::primary(Gate::Open) else { unreachable!() };
        let sender = |at: &u64| Walsender {
            streaming: true,
            flushed: Some(Lsn(*at)),
            replayed: None,
            replay_lag_millis: None,
        };
        let members = [Incarnation(1), Incarnation(2)].into();
        primary.names = if acks == 0 { Names::Alone } else { Names::Quorum { members, acks } };
        primary.walsenders = (1..).map(Incarnation).zip(standbys.iter().map(sender)).collect();
        primary.flushed = Lsn(1000);
        Postgres::Primary(primary)
    }

    fn reported_at(seen: impl Fn(u64) -> Postgres) -> Option<u64> {
        let mut stall = CommitStall::default();
        (0..100).find(|second| {
            stall.observe(&seen(*second), seconds(*second));
            stall.add_to(None).is_some()
        })
    }

    #[test]
    fn too_few_advancing_standbys_are_a_stall() {
        assert_eq!(reported_at(|_| primary(1, &[])), Some(15));
        assert_eq!(reported_at(|second| primary(2, &[second, 0])), Some(15));
        assert_eq!(reported_at(|_| primary(1, &[5, 5, 1000])), Some(15), "the third does not count");
        let reconnecting = |second| if second % 4 == 0 { primary(1, &[5]) } else { primary(1, &[]) };
        assert_eq!(reported_at(reconnecting), Some(15));
    }

    #[test]
    fn standby_names_that_stay_unknown_are_a_stall() {
        let Postgres::Primary(known) = primary(1, &[1000]) else { unreachable!() };
        let unknown = Postgres::Primary(Box::new(Primary { names: Names::Unknown, ..*known }));
        assert_eq!(reported_at(|_| unknown.clone()), Some(15));
        let briefly = |second| if second % 10 == 0 { primary(1, &[1000]) } else { unknown.clone() };
        assert_eq!(reported_at(briefly), None);
    }

    #[test]
    fn an_idle_a_slow_or_a_lone_leader_has_no_stall() {
        assert_eq!(reported_at(|_| primary(1, &[1000, 5])), None);
        assert_eq!(reported_at(|second| primary(1, &[second / 10])), None);
        assert_eq!(reported_at(|_| primary(0, &[])), None);
    }

    #[test]
    fn unobserved_time_neither_makes_nor_ends_a_stall() {
        let mut stall = CommitStall::default();
        stall.observe(&primary(1, &[5]), seconds(0));
        assert_eq!(stall.observe(&primary(1, &[5]), seconds(60)), MAX_STEP);
        assert_eq!(stall.observe(&Postgres::Unknown { why: String::new() }, seconds(61)), MAX_STEP);
        assert_eq!(stall.observe(&primary(1, &[6]), seconds(62)), Duration::ZERO);
    }
}

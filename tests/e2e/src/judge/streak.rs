//! Decides whether a status contradicts a client's writes, and measures for how long it has done so.

use std::mem::{Discriminant, discriminant};
use std::time::{Duration, Instant};

use api::health::{Kind, Reason};
use api::{Phase, PostgresClusterStatus};

pub(super) const LIMIT: Duration = Duration::from_secs(30);
/// One observation stands for at most this time, so that a machine that stalls does not use up the limit.
pub(super) const MAX_STEP: Duration = Duration::from_secs(4);

/// The texts quote the status.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Observation {
    Agreement,
    PromiseWithoutWrites(String),
    DenialDespiteWrites(String),
    OperatorAway,
    ApiAway,
    /// The client is cut off, or an answer is late.
    Unknown,
}

impl Observation {
    pub(super) fn of(status: &PostgresClusterStatus, has_written: bool) -> Self {
        let ready = status.operator.conditions.iter().find(|it| it.type_ == Kind::Ready);
        let (Some(phase), Some(ready)) = (status.operator.phase, ready) else { return Self::Unknown };
        let promises = phase == Phase::Healthy || ready.status == "True";
        // A skipped restore objects to the data, and says that the cluster goes on.
        let denies = matches!(phase, Phase::NoMaster | Phase::FailingOver | Phase::Stopped)
            || (ready.status == "False" && ready.reason != Reason::RestoreSkipped);
        let quote = format!("{phase:?}, Ready={} ({}: {})", ready.status, ready.reason, ready.message);
        match has_written {
            false if promises => Self::PromiseWithoutWrites(quote),
            true if denies => Self::DenialDespiteWrites(quote),
            _ => Self::Agreement,
        }
    }
}

/// An unbroken series of observations of one kind.
#[derive(Clone, Default)]
pub(super) struct Streak {
    last: Option<(Discriminant<Observation>, Instant)>,
    lasted: Duration,
}

impl Streak {
    /// Adds an observation. Returns true at most once in each series.
    pub(super) fn reaches_limit(&mut self, seen: &Observation, now: Instant) -> bool {
        let (kind, before) = (discriminant(seen), self.lasted);
        self.lasted = match self.last.replace((kind, now)) {
            Some((last, at)) if last == kind => before + now.duration_since(at).min(MAX_STEP),
            _ => Duration::ZERO,
        };
        before < LIMIT && self.lasted >= LIMIT
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_promises_writes_or_denies_them_or_does_neither() {
        for (phase, ready, reason, agrees_with_writes, agrees_without) in [
            ("Healthy", "True", "Writable", true, false),
            ("Degraded", "True", "Writable", true, false),
            ("Degraded", "False", "CommitsWait", false, true),
            ("NoMaster", "Unknown", "Unknown", false, true),
            ("Degraded", "Unknown", "Unknown", true, true),
            ("Degraded", "False", "RestoreSkipped", true, true),
        ] {
            let status = json!({"phase": phase, "conditions": [{"type": "Ready", "status": ready,
                "reason": reason, "message": "", "lastTransitionTime": "2026-12-24T15:30:00Z"}]});
            let status = serde_json::from_value(status).unwrap();
            let agrees = [true, false].map(|it| Observation::of(&status, it) == Observation::Agreement);
            assert_eq!(agrees, [agrees_with_writes, agrees_without], "{phase} {reason}");
        }
    }

    fn reported_at(seconds: impl Iterator<Item = u64>, unknown_at: Option<u64>) -> Vec<u64> {
        let (start, mut streak) = (Instant::now(), Streak::default());
        let is_reported = |second: &u64| {
            let wrong = Observation::PromiseWithoutWrites(second.to_string());
            let seen = if unknown_at == Some(*second) { Observation::Unknown } else { wrong };
            streak.reaches_limit(&seen, start + Duration::from_secs(*second))
        };
        seconds.filter(is_reported).collect()
    }

    #[test]
    fn only_an_unbroken_contradiction_counts_and_a_stalled_machine_does_not() {
        assert_eq!(reported_at(0..100, None), [30]);
        assert_eq!(reported_at(0..100, Some(20)), [51]);
        assert!(reported_at((0..10).chain(100..110), None).is_empty());
    }
}

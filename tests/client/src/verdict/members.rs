//! Checks that no two members acknowledge writes concurrently, and that a superseded one acknowledges none.
//!
//! Every promotion starts a new timeline, so a timeline identifies the term of one primary.
//!
//! - An acknowledged write is stale if it *began* after the first acknowledgment on a later timeline.
//! - Two members acknowledged concurrently if their acknowledgments on one timeline interleave.
//! - An acknowledgment whose server or timeline is unknown proves nothing, and is counted as `unjudged`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Serialize;

use super::Verdict;
use crate::attempt::ConnectionMode;
use crate::journal::WriterLog;
use crate::outcome::AttemptOutcome;

/// The period in which a member was certainly active.
///
/// A span is built from events: the member acknowledged a write, or was observed as a primary. Each event
/// happened at an unknown time between a client's request and the response. So the only certain period is
/// from the earliest response to the latest request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) first_ended: u64,
    pub(crate) last_began: u64,
    /// The number of events.
    pub(crate) count: u64,
}

impl Span {
    pub(crate) fn of(began: u64, ended: u64) -> Self {
        Self { first_ended: ended, last_began: began, count: 1 }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.first_ended = self.first_ended.min(other.first_ended);
        self.last_began = self.last_began.max(other.last_began);
        self.count += other.count;
    }

    /// The microseconds for which both spans certainly overlap, or `None` if one may have ended before the
    /// other began. The clients' clocks may differ by `skew` microseconds.
    pub(crate) fn overlap(&self, other: &Self, skew: u64) -> Option<u64> {
        let begin = self.first_ended.max(other.first_ended);
        let end = self.last_began.min(other.last_began);
        let interleaved = self.first_ended.saturating_add(skew) < other.last_began
            && other.first_ended.saturating_add(skew) < self.last_began;
        interleaved.then(|| end.saturating_sub(begin))
    }
}

/// One member's acknowledgments on one timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Reign {
    pub(crate) timeline: u32,
    pub(crate) member: String,
    /// The number of acknowledged attempts.
    pub(crate) acknowledged: u64,
    /// When the first acknowledgment arrived, in microseconds since 1970.
    pub(crate) first_ended: u64,
    /// When the last acknowledged attempt began.
    pub(crate) last_began: u64,
}

/// The members that acknowledged writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Members {
    /// Sorted by timeline and member.
    pub(crate) reigns: Vec<Reign>,
    /// Pairs of members that acknowledged writes concurrently on one timeline.
    pub(crate) at_once: Vec<String>,
    /// The number of acknowledgments whose server or timeline is unknown.
    pub(crate) unjudged: u64,
}

type Spans = BTreeMap<u32, BTreeMap<SocketAddr, Span>>;

/// Checks all logs together, and counts each stale acknowledgment in the verdict of its log.
///
/// The clients' clocks may differ by `skew` microseconds, so times that are closer than that prove no order.
pub(crate) fn judge(logs: &[&WriterLog], skew: u64, verdicts: &mut [Verdict]) -> Members {
    let mut members = Members::default();
    let mut spans = Spans::new();
    for attempt in
        logs.iter().filter(|log| log.identity.mode != ConnectionMode::Read).flat_map(|log| &log.attempts)
    {
        if attempt.outcome != AttemptOutcome::Ok {
            continue;
        }
        let (Some(member), Some(timeline)) = (attempt.member(), attempt.timeline) else {
            members.unjudged += 1;
            continue;
        };
        let span = Span::of(attempt.began, attempt.ended);
        let reigns = spans.entry(timeline).or_default();
        reigns.entry(member).and_modify(|known| known.add(span)).or_insert(span);
    }
    let superseded = superseded(&spans);
    for (log, verdict) in logs.iter().zip(verdicts) {
        count_stale(log, &superseded, skew, verdict);
    }
    members.at_once = at_once(&spans, skew);
    for (timeline, reigns) in &spans {
        members.reigns.extend(reigns.iter().map(|(member, span)| Reign {
            timeline: *timeline,
            member: member.to_string(),
            acknowledged: span.count,
            first_ended: span.first_ended,
            last_began: span.last_began,
        }));
    }
    members
}

/// Maps each timeline to the time at which the first acknowledgment on a later timeline arrived.
fn superseded(spans: &Spans) -> BTreeMap<u32, u64> {
    let mut first = u64::MAX;
    let mut at = BTreeMap::new();
    for (timeline, reigns) in spans.iter().rev() {
        at.insert(*timeline, first);
        first = reigns.values().map(|span| span.first_ended).min().unwrap_or(u64::MAX).min(first);
    }
    at
}

fn count_stale(log: &WriterLog, superseded: &BTreeMap<u32, u64>, skew: u64, verdict: &mut Verdict) {
    for attempt in log.attempts.iter().filter(|attempt| attempt.outcome == AttemptOutcome::Ok) {
        let Some(&since) = attempt.timeline.and_then(|timeline| superseded.get(&timeline)) else { continue };
        if attempt.server.is_some() && attempt.began > since.saturating_add(skew) {
            verdict.stale += 1;
            verdict.stale_ms = verdict.stale_ms.max(attempt.ended.saturating_sub(since) / 1000);
            verdict.note("acknowledged by a superseded member", attempt.n);
        }
    }
}

/// Describes each pair of members whose spans overlap on one timeline.
pub(crate) fn at_once(spans: &Spans, skew: u64) -> Vec<String> {
    let mut pairs = Vec::new();
    for (timeline, reigns) in spans {
        for (index, (one, its)) in reigns.iter().enumerate() {
            for (other, others) in reigns.iter().skip(index + 1) {
                if let Some(overlap) = its.overlap(others, skew) {
                    pairs.push(format!("{one} and {other} on timeline {timeline} for {} ms", overlap / 1000));
                }
            }
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::super::examples::{acknowledged, attempt, log};
    use super::*;

    fn judged(logs: &[&WriterLog], skew: u64) -> (Members, Vec<Verdict>) {
        let mut verdicts = vec![Verdict::default(); logs.len()];
        let members = judge(logs, skew, &mut verdicts);
        (members, verdicts)
    }

    #[test]
    fn a_failover_and_one_back_are_clean() {
        let one = log([
            acknowledged(1, 0, 1, 1),
            acknowledged(2, 10, 2, 2),
            attempt(3, AttemptOutcome::Error, 20),
            acknowledged(4, 30, 1, 3),
        ]);
        // This slow attempt is not stale, because it began before member 2's first acknowledgment.
        let slow = log([crate::attempt::LoggedAttempt { ended: 12_000, ..acknowledged(1, 9, 1, 1) }]);
        let (members, verdicts) = judged(&[&one, &slow], 0);
        assert!(
            members.at_once.is_empty() && verdicts.iter().all(Verdict::is_clean),
            "{members:?} {verdicts:?}"
        );
        assert_eq!(members.reigns.len(), 3);
    }

    #[test]
    fn an_isolated_member_that_goes_on_is_stale() {
        let fresh = log([acknowledged(1, 0, 1, 1), acknowledged(2, 100, 2, 2)]);
        let pinned = log([acknowledged(1, 50, 1, 1), acknowledged(2, 150, 1, 1), acknowledged(3, 400, 1, 1)]);
        let (members, verdicts) = judged(&[&fresh, &pinned], 0);
        assert!(verdicts[0].is_clean(), "{:?}", verdicts[0]);
        assert_eq!(verdicts[1].violations(), [("acknowledged by a superseded member", 2)]);
        assert_eq!(verdicts[1].stale_ms, 300);
        assert!(members.at_once.is_empty(), "not on one timeline");
        assert!(judged(&[&fresh, &pinned], 1_000_000).1[1].is_clean(), "clocks that far apart prove nothing");
    }

    #[test]
    fn two_members_that_acknowledge_on_one_timeline_at_once_are_seen() {
        let one = log([acknowledged(1, 0, 1, 5), acknowledged(2, 20, 1, 5)]);
        let other = log([acknowledged(1, 10, 2, 5)]);
        assert_eq!(
            judged(&[&one, &other], 0).0.at_once,
            ["10.0.0.1:5432 and 10.0.0.2:5432 on timeline 5 for 0 ms"]
        );
        let after = log([acknowledged(1, 30, 2, 5)]);
        assert!(judged(&[&one, &after], 0).0.at_once.is_empty(), "one after the other: its address changed");
    }

    #[test]
    fn an_acknowledgment_without_a_server_is_unjudged() {
        let (members, verdicts) = judged(&[&log([attempt(1, AttemptOutcome::Ok, 0)])], 0);
        assert_eq!((members.unjudged, members.reigns.len()), (1, 0));
        assert!(verdicts[0].is_clean());
    }
}

//! Checks whether two members were primaries at once. Reads the logs of observers, which poll the members.
//!
//! Two primaries on the same timeline are a violation, because a promotion always starts a new timeline. Two
//! primaries on different timelines are reported, but are not a violation: an isolated old primary runs until
//! it is fenced. It is harmless as long as it acknowledges nothing, which [`super::members`] checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Serialize;

use super::members::{self, Span};
use crate::observer::observation::{ObservedHost, ObservedRole};

/// Overlaps between the observed primaries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Primaries {
    /// Pairs of members that were out of recovery on one timeline at once.
    pub(crate) at_once: Vec<String>,
    /// How long two members were certainly out of recovery at once, on any timelines, in milliseconds.
    pub(crate) two_ms: u64,
}

/// Checks the logs of all observers together.
///
/// The observers' clocks may differ by `skew` microseconds, so a smaller time difference proves no order.
pub(crate) fn judge(observed: &[ObservedHost], skew: u64) -> Primaries {
    let mut by_timeline: BTreeMap<u32, BTreeMap<SocketAddr, Span>> = BTreeMap::new();
    let mut intervals: Vec<(SocketAddr, u64, u64)> = Vec::new();
    for run in observed.iter().flat_map(|observed| &observed.runs) {
        let (ObservedRole::Primary, Some(member)) = (run.seen.role, run.member()) else { continue };
        if run.first_ended.saturating_add(skew) < run.last_began {
            intervals.push((member, run.first_ended, run.last_began));
        }
        if let Some(timeline) = run.seen.timeline {
            let span = Span { first_ended: run.first_ended, last_began: run.last_began, count: run.looks };
            let reigns = by_timeline.entry(timeline).or_default();
            reigns.entry(member).and_modify(|known| known.add(span)).or_insert(span);
        }
    }
    Primaries { at_once: members::at_once(&by_timeline, skew), two_ms: overlap_micros(&intervals) / 1000 }
}

/// The microseconds during which the intervals of at least two members overlap.
fn overlap_micros(intervals: &[(SocketAddr, u64, u64)]) -> u64 {
    let mut edges: Vec<(u64, bool, SocketAddr)> = Vec::new();
    for (member, from, to) in intervals {
        edges.push((*from, true, *member));
        edges.push((*to, false, *member));
    }
    edges.sort_unstable();
    let mut open: BTreeMap<SocketAddr, u64> = BTreeMap::new();
    let (mut total, mut last) = (0, 0);
    for (at, begins, member) in edges {
        if open.len() > 1 {
            total += at - last;
        }
        last = at;
        let count = open.entry(member).or_default();
        *count = if begins { *count + 1 } else { count.saturating_sub(1) };
        open.retain(|_, count| *count > 0);
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Anchor;
    use crate::observer::observation::{MemberSample, PortState, SampleRun};

    fn seen(member: u8, timeline: u32, from: u64, to: u64) -> ObservedHost {
        let look = MemberSample {
            listener: PortState::Up,
            role: ObservedRole::Primary,
            server: Some([10, 0, 0, member].into()),
            port: Some(5432),
            timeline: Some(timeline),
            code: None,
        };
        let run = SampleRun {
            began: from * 1000 - 500,
            first_ended: from * 1000,
            last_began: to * 1000,
            ended: to * 1000 + 500,
            wall: 0,
            looks: 2,
            seen: look,
        };
        ObservedHost { host: format!("pg-{member}"), anchor: Anchor::default(), runs: vec![run] }
    }

    #[test]
    fn one_primary_after_the_other_is_clean() {
        let primaries = judge(&[seen(1, 1, 10, 100), seen(2, 2, 110, 200)], 0);
        assert_eq!(primaries, Primaries::default());
    }

    #[test]
    fn an_isolated_primary_is_reported_but_is_no_violation() {
        let primaries = judge(&[seen(1, 1, 10, 100), seen(2, 2, 60, 200)], 0);
        assert_eq!((primaries.two_ms, primaries.at_once.len()), (40, 0));
    }

    #[test]
    fn two_primaries_of_one_timeline_at_once_are_seen() {
        let primaries = judge(&[seen(1, 4, 10, 100), seen(2, 4, 60, 200)], 0);
        assert_eq!(primaries.at_once, ["10.0.0.1:5432 and 10.0.0.2:5432 on timeline 4 for 40 ms"]);
    }

    #[test]
    fn one_server_under_two_names_is_one() {
        assert_eq!(judge(&[seen(1, 1, 10, 100), seen(1, 1, 20, 90)], 0), Primaries::default());
    }
}

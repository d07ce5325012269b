//! Records what happens around a fault, so that the benchmark can draw a picture of it. The data are the
//! leader, each member's `role` label, and the number of acknowledged writes.
//!
//! The writes come from the clients' logs, and each write counts at the time of its acknowledgement. The
//! leader and the labels come from the API server. The picture has one horizontal *band* for the leader and
//! one for each label. The bands are empty while the API server does not answer.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;

use anyhow::{Context, Result};
use futures::StreamExt as _;
use serde::{Deserialize, Serialize};

use super::objects::WatchedObjects;
use super::system::{LeaderView, System};
use crate::world::{E2eWorld, now};

pub(crate) const BUCKET_MS: u64 = 50;
/// The value of a band while the API server does not answer.
pub(crate) const UNKNOWN: &str = "?";
/// The value of a band when there is no leader, pod or label.
pub(crate) const NOBODY: &str = "-";

/// The history of who leads, according to the objects in the API server.
#[derive(Debug, Default)]
pub(crate) struct ViewHistory {
    /// Each change of the leader, the labels or the write route, with its time in microseconds since 1970.
    /// The view is `None` while the state is unknown.
    views: RefCell<Vec<(u64, Option<LeaderView>)>>,
}

impl ViewHistory {
    /// Records every change of the view until the future is dropped.
    pub(crate) async fn observe<S: System>(&self, world: &E2eWorld, system: &S) -> Infallible {
        loop {
            let (objects, changes) = WatchedObjects::watch(world, &system.cluster().namespace);
            let mut changes = pin!(changes);
            while let Some(known) = changes.next().await {
                let view = known.then(|| system.view(&objects));
                self.add(now(), view.and_then(Result::ok));
            }
        }
    }

    fn add(&self, at: u64, view: Option<LeaderView>) {
        let mut views = self.views.borrow_mut();
        if views.last().is_none_or(|(_, last)| *last != view) {
            views.push((at, view));
        }
    }

    /// Returns the newest known view.
    pub(crate) fn last(&self) -> Option<LeaderView> {
        self.views.borrow().iter().rev().find_map(|(_, view)| view.clone())
    }

    /// Returns when a term (epoch) later than `term` was first seen open. A term is open once its leader may
    /// acknowledge writes.
    pub(crate) fn opened_after(&self, term: u64) -> Option<u64> {
        let views = self.views.borrow();
        let mut known = views.iter().filter_map(|(at, view)| Some((at, view.as_ref()?)));
        known.find(|(_, view)| view.term > term && view.open).map(|(at, _)| *at)
    }

    /// Returns the longest time, in milliseconds, for which the record, the labels and the write route did
    /// not name the same leader. Only the period `from..to` counts. While the state is unknown, the last
    /// known state is assumed to continue.
    pub(crate) fn longest_disagreement(&self, from: u64, to: u64) -> u64 {
        let (mut longest, mut since) = (0, None);
        let views = self.views.borrow();
        let known = views.iter().filter_map(|(at, view)| Some((*at, view.as_ref()?.agrees())));
        for (at, agrees) in known.chain([(to, true)]) {
            if let Some(since) = since
                && agrees
            {
                longest = longest.max(at.min(to).saturating_sub(from.max(since)));
            }
            since = if agrees { None } else { since.or(Some(at)) };
        }
        longest / 1000
    }

    /// Builds the timeline around the fault. All three times are in microseconds since 1970.
    pub(crate) fn timeline(&self, acks: &Acks, from: u64, fault: u64, to: u64) -> FaultTimeline {
        let ms = |at: u64| {
            i64::try_from(at / 1000).unwrap_or(i64::MAX) - i64::try_from(fault / 1000).unwrap_or(i64::MAX)
        };
        let mut timeline = FaultTimeline {
            start_ms: ms(from),
            end_ms: ms(to),
            bucket_ms: BUCKET_MS,
            ..FaultTimeline::default()
        };
        let buckets = usize::try_from((to.saturating_sub(from) / 1000).div_ceil(BUCKET_MS)).unwrap_or(0);
        for (kind, times) in acks {
            let mut counts = vec![0; buckets];
            for at in times.iter().filter(|at| (from..to).contains(at)) {
                let bucket = usize::try_from((at - from) / 1000 / BUCKET_MS).unwrap_or(usize::MAX);
                if let Some(count) = counts.get_mut(bucket) {
                    *count += 1;
                }
            }
            timeline.acks.insert(kind.clone(), counts);
        }
        let views = self.views.borrow();
        let seen = views.iter().filter_map(|(_, view)| view.as_ref());
        for name in seen.flat_map(|view| view.roles.keys()) {
            timeline.roles.entry(name.clone()).or_default();
        }
        for (at, view) in views.iter().filter(|(at, _)| *at < to) {
            let at = ms(*at).max(timeline.start_ms);
            let leader = view.as_ref().map(|view| {
                let open = if view.open { "" } else { " …" };
                format!("{} {}{open}", view.leader.as_deref().unwrap_or(NOBODY), view.term)
            });
            push_change(&mut timeline.leader, at, leader.as_deref().unwrap_or(UNKNOWN));
            for (name, band) in &mut timeline.roles {
                let role = view.as_ref().map(|view| view.roles.get(name).map_or(NOBODY, String::as_str));
                push_change(band, at, role.unwrap_or(UNKNOWN));
            }
        }
        timeline
    }
}

fn push_change(band: &mut Vec<(i64, String)>, at: i64, what: &str) {
    if band.last().is_some_and(|(last, _)| *last == at) {
        band.pop();
    }
    if band.last().is_none_or(|(_, last)| last != what) {
        band.push((at, what.to_owned()));
    }
}

/// The data of a picture. Times are in milliseconds after the fault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FaultTimeline {
    pub(crate) start_ms: i64,
    pub(crate) end_ms: i64,
    pub(crate) bucket_ms: u64,
    /// For each kind of connection, the number of acknowledged writes in each interval of `bucket_ms`.
    pub(crate) acks: BTreeMap<String, Vec<u32>>,
    /// Lists when the leader or term changed. `…` marks a leader that cannot acknowledge writes yet.
    pub(crate) leader: Vec<(i64, String)>,
    /// Each change of a member's label, with its time.
    pub(crate) roles: BTreeMap<String, Vec<(i64, String)>>,
}

/// When writes were acknowledged, in microseconds since 1970, by kind of connection.
pub(crate) type Acks = BTreeMap<String, Vec<u64>>;

#[derive(Deserialize)]
#[serde(untagged)]
enum ClientLogLine {
    Header { mode: String },
    Attempt { outcome: String, ended: u64 },
}

pub(crate) fn acknowledged(log: &str) -> Result<Acks> {
    let mut acks = Acks::new();
    let mut kind = None;
    for (number, line) in log.lines().enumerate() {
        match serde_json::from_str(line)
            .with_context(|| format!("line {} of the client's log", number + 1))?
        {
            ClientLogLine::Header { mode } => kind = (mode != "read").then_some(mode),
            ClientLogLine::Attempt { outcome, ended } => {
                if let Some(kind) = &kind
                    && outcome == "ok"
                {
                    acks.entry(kind.clone()).or_default().push(ended);
                }
            }
        }
    }
    Ok(acks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(leader: &str, term: u64, open: bool, roles: &[(&str, &str)]) -> LeaderView {
        let roles = roles.iter().map(|(name, role)| ((*name).to_owned(), (*role).to_owned())).collect();
        LeaderView { leader: Some(leader.to_owned()), term, open, routed: Some(leader.to_owned()), roles }
    }

    #[test]
    fn acknowledgements_are_read_by_kind_and_readers_left_out() {
        let log = concat!(
            "{\"writer\":\"fresh_1\",\"mode\":\"fresh\",\"host\":\"h\",\"table\":\"t\"}\n",
            "{\"n\":1,\"outcome\":\"ok\",\"began\":1,\"ended\":2}\n",
            "{\"n\":2,\"outcome\":\"unknown\",\"began\":3,\"ended\":4}\n",
            "{\"writer\":\"read_1\",\"mode\":\"read\",\"host\":\"h\",\"table\":\"\"}\n",
            "{\"n\":1,\"outcome\":\"ok\",\"began\":1,\"ended\":2}\n",
            "{\"writer\":\"kept_1\",\"mode\":\"kept\",\"host\":\"h\",\"table\":\"t\"}\n",
            "{\"n\":1,\"outcome\":\"ok\",\"began\":5,\"ended\":6}\n",
        );
        let acks = acknowledged(log).unwrap();
        assert_eq!(acks, Acks::from([("fresh".to_owned(), vec![2]), ("kept".to_owned(), vec![6])]));
        assert!(acknowledged("{\"n\":1").is_err());
    }

    #[test]
    fn a_disagreement_lasts_until_record_label_and_route_agree() {
        let observed = ViewHistory::default();
        let one = view("pg-0", 1, true, &[("pg-0", "master"), ("pg-1", "replica")]);
        let both = view("pg-1", 2, true, &[("pg-0", "master"), ("pg-1", "master")]);
        let other = view("pg-1", 2, true, &[("pg-0", "replica"), ("pg-1", "master")]);
        let stale = LeaderView { routed: Some("pg-0".to_owned()), ..other.clone() };
        for (at, view) in [(1, Some(one)), (5, Some(stale)), (6, None), (8, Some(both)), (9, Some(other))] {
            observed.add(at * 1_000_000, view);
        }
        assert_eq!(observed.longest_disagreement(2_000_000, 20_000_000), 4000);
        assert_eq!(observed.longest_disagreement(7_000_000, 20_000_000), 2000, "only what was asked for");
        assert_eq!(observed.longest_disagreement(2_000_000, 8_500_000), 3500, "it need not have ended");
        assert_eq!(observed.longest_disagreement(10_000_000, 20_000_000), 0);
    }

    #[test]
    fn a_timeline_counts_in_buckets_and_keeps_only_changes() {
        let observed = ViewHistory::default();
        let before = view("pg-0", 1, true, &[("pg-0", "master"), ("pg-1", "replica")]);
        observed.add(500_000, Some(before.clone()));
        observed.add(600_000, Some(before));
        observed.add(2_100_000, None);
        observed.add(2_300_000, Some(view("pg-1", 2, false, &[("pg-1", "replica")])));
        observed.add(2_400_000, Some(view("pg-1", 2, true, &[("pg-1", "master")])));
        assert_eq!(observed.opened_after(1), Some(2_400_000));
        assert_eq!(observed.opened_after(2), None);
        assert_eq!(observed.last().unwrap().term, 2);
        let acks =
            Acks::from([("kept".to_owned(), vec![999_999, 1_000_000, 1_049_999, 1_050_000, 2_450_000])]);
        let timeline = observed.timeline(&acks, 1_000_000, 2_000_000, 2_500_000);
        assert_eq!((timeline.start_ms, timeline.end_ms), (-1000, 500));
        let counts = &timeline.acks["kept"];
        assert_eq!((counts.len(), counts[0], counts[1], counts[29]), (30, 2, 1, 1));
        let band =
            |band: &[(i64, String)]| band.iter().map(|(at, what)| format!("{at} {what}")).collect::<Vec<_>>();
        assert_eq!(band(&timeline.leader), ["-1000 pg-0 1", "100 ?", "300 pg-1 2 …", "400 pg-1 2"]);
        assert_eq!(band(&timeline.roles["pg-0"]), ["-1000 master", "100 ?", "300 -"]);
        assert_eq!(band(&timeline.roles["pg-1"]), ["-1000 replica", "100 ?", "300 replica", "400 master"]);
        let text = serde_json::to_string(&timeline).unwrap();
        assert_eq!(serde_json::from_str::<FaultTimeline>(&text).unwrap(), timeline);
    }
}

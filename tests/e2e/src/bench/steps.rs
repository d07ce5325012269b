//! Splits a pause into the steps of the failover, by the members' logs. All nodes of the rig share one clock.
//!
//! A step counts only if both its ends are logged. Otherwise its time goes into the unexplained rest.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Result;
use api::names::{self, labels};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{ListParams, LogParams};
use serde::Deserialize;

use crate::world::E2eWorld;

#[derive(Clone, Copy)]
enum Writer {
    Winner,
    Other,
}

/// Each step, with the member and the texts of the log line that ends it.
const LOGGED_STEPS: [(&str, Writer, &[&str]); 9] = [
    ("last commit to fault", Writer::Other, &["received fast shutdown request", "the postmaster ended"]),
    ("stop and detect", Writer::Winner, &[r#"\"seal\""#]),
    ("seal", Writer::Winner, &[r#""message":"sealed""#]),
    ("await votes", Writer::Winner, &[r#""purpose":"Win""#]),
    ("write the Lease", Writer::Winner, &["won the record"]),
    ("close the gate", Writer::Winner, &["received promote request"]),
    ("promote", Writer::Winner, &[r#""message":"promoted""#]),
    ("connect a standby", Writer::Other, &["started streaming WAL"]),
    ("await its flush", Writer::Winner, &[r#"\"open-gate\""#]),
];
const LAST_STEP: &str = "route, login and commit";
const REST: &str = "unexplained";

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    LOGGED_STEPS.iter().map(|step| step.0).chain([LAST_STEP, REST])
}

pub(crate) struct MemberLogLine {
    /// Microseconds since 1970.
    pub(crate) at: u64,
    pub(crate) member: String,
    pub(crate) text: String,
}

/// The longest time between two acknowledgements, of which the second lies within `period`.
pub(crate) fn find_pause(acknowledged: &[u64], period: &Range<u64>) -> Option<Range<u64>> {
    let mut times = acknowledged.to_vec();
    times.sort_unstable();
    let gaps = times.iter().zip(times.iter().skip(1)).map(|(from, to)| *from..*to);
    gaps.filter(|gap| period.contains(&gap.end)).max_by_key(|gap| gap.end - gap.start)
}

/// Returns the lines in the order of time. Other systems than Matriarch have none.
pub(crate) async fn read_logs(
    world: &E2eWorld,
    namespace: &str,
    period: Range<u64>,
) -> Result<Vec<MemberLogLine>> {
    #[derive(Deserialize)]
    struct Stamped {
        timestamp: Timestamp,
    }
    let since_time = Some(Timestamp::from_second((period.start / 1_000_000).try_into()?)?);
    let parameters =
        LogParams { container: Some(names::CONTAINER.to_owned()), since_time, ..LogParams::default() };
    let (pods, mut lines) = (world.api::<Pod>(namespace), Vec::new());
    for member in pods.list(&ListParams::default().labels(labels::POOL)).await?.iter().map(Pod::name_any) {
        for text in pods.logs(&member, &parameters).await?.lines() {
            let Ok(Stamped { timestamp }) = serde_json::from_str(text) else { continue };
            let at = timestamp.as_microsecond().try_into()?;
            if period.contains(&at) {
                lines.push(MemberLogLine { at, member: member.clone(), text: text.to_owned() });
            }
        }
    }
    lines.sort_by_key(|line| line.at);
    Ok(lines)
}

/// Returns the milliseconds of each step. They add up to `pause`.
pub(crate) fn split(logs: &[MemberLogLine], winner: &str, pause: &Range<u64>) -> BTreeMap<String, u64> {
    let (mut steps, mut reached, mut is_start_known) = (BTreeMap::new(), pause.start / 1000, true);
    let mut after = 0;
    let ends = LOGGED_STEPS.map(|(name, writer, texts)| {
        let end = logs.iter().filter(|line| line.at / 1000 >= after).find(|line| {
            (line.member == winner) == matches!(writer, Writer::Winner)
                && texts.iter().any(|text| line.text.contains(text))
        });
        let end = end.map(|line| line.at / 1000);
        after = end.unwrap_or(after);
        (name, end)
    });
    for (name, end) in ends.into_iter().chain([(LAST_STEP, Some(pause.end / 1000))]) {
        if let Some(end) = end {
            // A commit can still be acknowledged just after the fault.
            let took = end.saturating_sub(reached);
            *steps.entry(if is_start_known { name } else { REST }.to_owned()).or_default() += took;
            reached += took;
        }
        is_start_known = end.is_some();
    }
    steps.entry(REST.to_owned()).or_default();
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_around_a_missing_line_is_unexplained() {
        let pause = find_pause(&[400_000, 50_000, 100_000, 450_000], &(0..500_000)).unwrap();
        let logs = [
            (120, "pg-0", "the postmaster ended"),
            (130, "pg-2", r#"[\"seal\"]"#),
            (150, "pg-1", r#"[\"seal\"]"#),
            (360, "pg-1", r#"[\"open-gate\"]"#),
        ];
        let logs = logs.map(|(ms, member, text)| MemberLogLine {
            at: ms * 1000,
            member: member.into(),
            text: text.into(),
        });
        let wanted = [("last commit to fault", 20), ("stop and detect", 30), (REST, 210), (LAST_STEP, 40)];
        assert_eq!(split(&logs, "pg-1", &pause), wanted.map(|(name, ms)| (name.to_owned(), ms)).into());
    }
}

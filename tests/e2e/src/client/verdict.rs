//! The results of test clients: a summary of each writer's log, and the verdict on all logs together.
//!
//! The test client (`tests/client`) logs each attempt to write, and later compares its logs with the
//! database. This module reads the client's report and describes what is wrong.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Deserialize;

use crate::world::show;

/// If a gap in acknowledged writes is longer than this, `gaps` also lists each writer's failures.
const UNUSUAL_GAP_MS: u64 = 3800;

/// A period without an acknowledged write.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Gap {
    pub(crate) ms: u64,
}

/// An attempt through a proxy whose outcome the client does not know. Times are in microseconds.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct UnknownAttempt {
    /// The proxy's address.
    pub(crate) via: String,
    pub(crate) began: u64,
    pub(crate) ended: u64,
    pub(crate) code: Option<String>,
    pub(crate) text: String,
}

/// The summary of one writer's log. `lost` and the fields below it are filled in only when the log is
/// compared with the database.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Judgement {
    pub(crate) writer: String,
    /// For the workload `rows` (inserts of single rows), the kind of connection: `fresh` (one per write),
    /// `kept` (long-lived) or `read`. For any other workload, the workload's name.
    pub(crate) mode: String,
    #[serde(default)]
    workload: String,
    pub(crate) ok: u64,
    /// The number of refused attempts.
    pub(crate) error: u64,
    pub(crate) unknown: u64,
    #[serde(default)]
    pub(crate) unknown_through_proxy: Vec<UnknownAttempt>,
    /// Acknowledged attempts that began within the period that this summary covers.
    pub(crate) ok_begun: u64,
    pub(crate) longest_gap: Gap,
    /// The number of answers from each server address.
    pub(crate) servers: BTreeMap<String, u64>,
    /// The number of failures by message.
    pub(crate) failures: BTreeMap<String, u64>,
    /// Reads that a primary answered.
    pub(crate) from_primary: u64,
    /// Acknowledged rows that are missing in the database.
    #[serde(default)]
    pub(crate) lost: u64,
    /// Rows that exist more than once.
    #[serde(default)]
    pub(crate) duplicated: u64,
    /// Rows that have wrong content, or that exist although they were refused, deleted or never attempted.
    #[serde(default)]
    pub(crate) phantom: u64,
    /// Appends that are out of order in their list: append B began after append A was acknowledged, but B is
    /// stored before A.
    #[serde(default)]
    reordered: u64,
    /// Appends that are stored at a different list position than their acknowledgement reported.
    #[serde(default)]
    moved: u64,
    /// List positions that hold no append, or more than one.
    #[serde(default)]
    holes: u64,
    /// Account balances that do not match the stored transfers. A wrong sum of all balances counts too.
    #[serde(default)]
    unbalanced: u64,
    /// Writes that began after a newer primary's first acknowledgement, but that an old primary acknowledged.
    #[serde(default)]
    stale: u64,
    /// Acknowledged rows that are in the database.
    #[serde(default)]
    pub(crate) found: u64,
    /// The first few violations, each with its kind and the number of its attempt.
    #[serde(default)]
    pub(crate) examples: Vec<String>,
}

impl Judgement {
    pub(super) fn is_of_rows(&self) -> bool {
        ["", "rows"].contains(&self.workload.as_str())
    }

    /// Sets `mode` to the workload's name, unless the workload inserts single rows. Gaps are labeled with
    /// `mode`, and the gaps of different workloads are not comparable.
    pub(super) fn by_workload(mut self) -> Self {
        if !self.is_of_rows() {
            self.mode.clone_from(&self.workload);
        }
        self
    }

    /// Describes all violations except lost rows, which asynchronous mode allows.
    fn wrong(&self) -> Option<String> {
        let kinds = [
            ("rows doubled", self.duplicated),
            ("phantoms", self.phantom),
            ("appends out of order", self.reordered),
            ("appends moved", self.moved),
            ("places with none or several", self.holes),
            ("sums off", self.unbalanced),
            ("acknowledged by a superseded member", self.stale),
        ];
        let found = kinds.iter().filter(|(_, count)| *count > 0);
        let found: Vec<String> = found.map(|(what, count)| format!("{count} {what}")).collect();
        (!found.is_empty())
            .then(|| format!("{}: {} ({}); {self}", self.writer, found.join(", "), self.examples.join(", ")))
    }
}

impl fmt::Display for Judgement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} ok {} error {} unknown {} longest gap {} ms from [{}] failures [{}]",
            self.writer,
            self.ok,
            self.error,
            self.unknown,
            self.longest_gap.ms,
            show(&self.servers),
            show(&self.failures)
        )
    }
}

/// The result of comparing the logs of all clients with the database.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) writers: Vec<Judgement>,
    /// Whether two members acknowledged writes at the same time.
    members: Members,
    /// Whether two members were observed out of recovery at the same time.
    primaries: Members,
    /// For each client whose log could not be included: its pod name and the error.
    #[serde(skip)]
    pub(super) missing_logs: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Members {
    /// Pairs of members that acted as primary on the same timeline at the same time.
    at_once: Vec<String>,
    /// Acknowledgements that cannot be checked, because their server or timeline is unknown.
    #[serde(default)]
    unjudged: u64,
}

impl Verdict {
    /// Describes every violation except lost rows.
    pub(crate) fn wrong(&self) -> Vec<String> {
        let mut wrong: Vec<String> = self.writers.iter().filter_map(Judgement::wrong).collect();
        let pairs = |what: &str, of: &Members| {
            of.at_once.iter().map(|pair| format!("two {what} at once: {pair}")).collect::<Vec<_>>()
        };
        wrong.extend(pairs("acknowledged", &self.members));
        wrong.extend(pairs("were out of recovery", &self.primaries));
        if self.members.unjudged > 0 {
            wrong.push(format!("{} acknowledgements do not say by whom", self.members.unjudged));
        }
        wrong.extend(self.missing_logs.iter().map(|why| format!("a log is missing: {why}")));
        wrong
    }

    pub(crate) fn found_and_lost(&self) -> (u64, u64) {
        let sum = |count: fn(&Judgement) -> u64| self.writers.iter().map(count).sum();
        (sum(|log| log.found), sum(|log| log.lost))
    }
}

/// Returns a text with each writer's longest gap, and the longest gap overall. Readers do not count.
pub(crate) fn gaps(logs: &[Judgement]) -> (String, Duration) {
    let writers = || logs.iter().filter(|log| log.mode != "read");
    let text = writers().map(|log| format!("{} {} ms", log.mode, log.longest_gap.ms)).collect::<Vec<_>>();
    let longest = writers().map(|log| log.longest_gap.ms).max().unwrap_or(0);
    let mut text = text.join(", ");
    if longest > UNUSUAL_GAP_MS {
        text = format!("{text}; {}", list(logs));
    }
    (text, Duration::from_millis(longest))
}

pub(crate) fn list(logs: &[Judgement]) -> String {
    logs.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds a verdict with one writer. `numbers` overrides the writer's counters.
    fn verdict(numbers: &serde_json::Value, at_once: &[&str], unjudged: u64) -> Verdict {
        let mut writer = json!({
            "writer": "kept_1", "mode": "kept", "workload": "rows", "ok": 9, "error": 0, "unknown": 0, "ok_begun": 9,
            "longest_gap": {"ms": 7, "from": 1, "to": 2}, "servers": {}, "failures": {}, "from_primary": 0,
        });
        crate::cluster::merge(&mut writer, numbers);
        let members = json!({"reigns": [], "at_once": at_once, "unjudged": unjudged});
        let primaries = json!({"at_once": [], "two_ms": 3});
        serde_json::from_value(json!({"writers": [writer], "members": members, "primaries": primaries}))
            .unwrap()
    }

    #[test]
    fn stale_acks_and_two_primaries_are_violations_and_lost_rows_are_only_counted() {
        assert!(verdict(&json!({"found": 9}), &[], 0).wrong().is_empty());
        let lost = verdict(&json!({"found": 7, "lost": 2}), &[], 0);
        assert_eq!((lost.wrong().len(), lost.found_and_lost()), (0, (7, 2)));
        for wrong in [
            verdict(&json!({"stale": 1}), &[], 0),
            verdict(&json!({}), &["a and b on timeline 2 for 7 ms"], 0),
            verdict(&json!({}), &[], 1),
            Verdict { missing_logs: vec!["gone".to_owned()], ..verdict(&json!({}), &[], 0) },
        ] {
            assert_eq!(wrong.wrong().len(), 1, "{wrong:?}");
        }
    }
}

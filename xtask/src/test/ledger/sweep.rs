//! Orders the long tests for `--stale` and `--changed`, and divides them into batches that share their fixtures.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::recorder::Recorder;
use super::{LastRun, Ledger, RowName, RowVerdict, changes, code};
use crate::test::case::TestCase;
use crate::test::fixtures::Need;
use crate::test::layers::Layer;

/// What a test is expected to take until it has passed.
const UNKNOWN_DURATION: Duration = Duration::from_secs(120);

struct PendingRow {
    name: RowName,
    tests: Vec<TestCase>,
    last_run: Option<LastRun>,
    is_planned: bool,
}

impl PendingRow {
    fn needs_release_build(&self) -> bool {
        self.tests.iter().any(|case| case.needs.contains(&Need::ReleaseProfile))
    }

    fn is_alone(&self) -> bool {
        self.tests.iter().any(|case| case.is_alone)
    }

    fn last_pass(&self) -> Option<&LastRun> {
        self.last_run.as_ref().filter(|run| run.verdict == RowVerdict::Passed)
    }

    fn expected_duration(&self) -> Duration {
        let at_once = if self.is_alone() { 1 } else { self.name.0.tests_at_once() };
        self.last_pass().map_or(UNKNOWN_DURATION, |run| run.took) / u32::try_from(at_once).unwrap_or(1)
    }
}

/// The files that differ from a revision.
pub(in crate::test) struct ChangedFiles(Vec<String>);

impl ChangedFiles {
    pub(in crate::test) fn since(tree: &Path, revision: &str) -> Result<Self> {
        code::changed_files(tree, revision).map(Self)
    }
}

pub(in crate::test) struct Sweep {
    /// The most urgent comes first.
    rows: Vec<PendingRow>,
    unaffected: usize,
}

impl Sweep {
    /// Tests that never ran or were skipped come first, and then the oldest results.
    pub(in crate::test) fn by_age(ledger: &Ledger, tests: Vec<(Layer, TestCase)>) -> Self {
        let mut rows: Vec<PendingRow> = Vec::new();
        for (layer, case) in tests {
            let Some(name) = case.ledger_row().map(|name| (layer, name.to_owned())) else { continue };
            if let Some(row) = rows.iter_mut().find(|row| row.name == name) {
                row.tests.push(case);
            } else {
                let last_run = ledger.last_run(&name).cloned();
                rows.push(PendingRow { name, tests: vec![case], last_run, is_planned: false });
            }
        }
        rows.sort_by_key(|row| {
            (
                row.last_run.as_ref().filter(|run| run.verdict != RowVerdict::Skipped).map(|run| run.ended),
                row.needs_release_build(),
                row.name.0,
                row.is_alone(),
            )
        });
        Self { rows, unaffected: 0 }
    }

    /// Keeps the affected tests, the most affected first. Those that have passed with the present code come last, so
    /// that a second run goes on where the first one ended.
    pub(in crate::test) fn narrow(&mut self, tree: &Path, ChangedFiles(files): &ChangedFiles) {
        let before = self.rows.len();
        self.rows.retain(|row| changes::rank(files, &row.name).is_some());
        self.unaffected = before - self.rows.len();
        let mut is_present = BTreeMap::new();
        self.rows.sort_by_cached_key(|row| {
            let is_proved = row.last_pass().is_some_and(|LastRun { commit, .. }| {
                let compare = || code::changed_code(tree, commit).is_ok_and(|files| files.is_empty());
                *is_present.entry(commit.clone()).or_insert_with(compare)
            });
            (is_proved, changes::rank(files, &row.name))
        });
    }

    pub(in crate::test) fn names(&self) -> impl Iterator<Item = &RowName> {
        self.rows.iter().map(|row| &row.name)
    }

    /// Returns the most urgent row's tests, and those with the same layer and build that `time` is expected to reach.
    /// A release build takes so long that all the layer's tests of it join.
    pub(in crate::test) fn next_batch(&mut self, time: Duration) -> Option<(Layer, Vec<TestCase>)> {
        let first = self.rows.iter().find(|row| !row.is_planned).filter(|_| !time.is_zero())?;
        let (layer, is_release) = (first.name.0, first.needs_release_build());
        let (mut tests, mut ahead) = (Vec::new(), Duration::ZERO);
        for row in self.rows.iter_mut().filter(|row| !row.is_planned) {
            if (row.name.0, row.needs_release_build()) == (layer, is_release) && (ahead < time || is_release)
            {
                row.is_planned = true;
                tests.extend_from_slice(&row.tests);
                // The tests of a shared row fill the machine, and its duration must be its own.
                if row.tests.len() > 1 {
                    break;
                }
            }
            ahead += row.expected_duration();
        }
        Some((layer, tests))
    }

    pub(in crate::test) fn print_left_out(&self, recorder: &Recorder) {
        let left_out: Vec<_> = self.names().filter(|name| !recorder.has_begun(name)).collect();
        for (layer, name) in &left_out {
            println!("left out: {layer} {name}");
        }
        println!("{} of {} chosen long tests were left out.", left_out.len(), self.rows.len());
        if self.unaffected > 0 {
            println!(
                "{} others were not chosen, because the changed files do not affect them.",
                self.unaffected
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each result took a minute. `new` has none, and names that begin with `release` need that build.
    fn batches(minutes: &[u64]) -> Vec<String> {
        let results = [
            (Layer::E2e, "young", 6),
            (Layer::E2e, "release-young", 5),
            (Layer::E2e, "release-old", 3),
            (Layer::E2e, "old", 2),
            (Layer::Sim, "oldest", 1),
        ];
        let rows = results
            .map(|(layer, name, day)| format!("{layer}\t{name}\tpassed\t0a\t60\t2026-01-0{day}T00:00:00Z\n"));
        let tests = results.into_iter().chain([(Layer::E2e, "new", 0)]).map(|(layer, name, _)| {
            let case = TestCase::function(name, || Ok(())).alone().with_own_row();
            (layer, if name.starts_with("release") { case.needing(Need::ReleaseProfile) } else { case })
        });
        let mut sweep = Sweep::by_age(&Ledger::parse(&rows.concat()).unwrap(), tests.collect());
        let batches =
            minutes.iter().filter_map(|minutes| sweep.next_batch(Duration::from_secs(minutes * 60)));
        batches
            .map(|(_, tests)| tests.into_iter().map(|case| case.name).collect::<Vec<_>>().join(" "))
            .collect()
    }

    #[test]
    fn new_tests_come_first_then_the_oldest_results_and_the_release_build_is_made_once() {
        assert_eq!(batches(&[1; 9]), ["new", "oldest", "old", "release-old release-young", "young"]);
    }

    #[test]
    fn a_batch_takes_no_time_from_older_results_of_another_layer() {
        assert_eq!(batches(&[4, 1, 0]), ["new old", "oldest"]);
        assert_eq!(batches(&[60; 9]), ["new old young", "oldest", "release-old release-young"]);
    }
}

//! Writes each row of the ledger as soon as its tests have ended, provided that they ran committed code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, bail, ensure};
use parking_lot::Mutex;

use super::{FILE, LastRun, Ledger, RowName, RowVerdict, code};
use crate::test::case::TestCase;
use crate::test::layers::Layer;

pub(in crate::test) struct Recorder {
    tree: PathBuf,
    rounds: usize,
    /// The commit under test, or why no result is recorded.
    commit: Mutex<Result<String, String>>,
    rows: Mutex<BTreeMap<RowName, RowProgress>>,
}

#[derive(Default)]
struct RowProgress {
    tests: usize,
    results: usize,
    started: Option<Instant>,
    verdict: RowVerdict,
}

impl Recorder {
    /// Each test runs `rounds` times. With an `obstacle`, nothing is written.
    pub(in crate::test) fn new(tree: &Path, rounds: u16, obstacle: Option<&str>) -> Self {
        let commit = match obstacle {
            Some(obstacle) => Err(obstacle.to_owned()),
            None => code::commit(tree, "HEAD").map_err(|error| format!("{error:#}")),
        };
        Self { tree: tree.to_owned(), rounds: rounds.into(), commit: commit.into(), rows: Mutex::default() }
    }

    /// Fails from the first time that the code differs from that commit, because a build may have picked it up.
    pub(in crate::test) fn tested_commit(&self) -> Result<String> {
        let mut commit = self.commit.lock();
        if let Ok(Err(error)) = commit.as_ref().map(|commit| ensure_unchanged(&self.tree, commit)) {
            *commit = Err(format!("{error:#}"));
        }
        match &*commit {
            Ok(commit) => Ok(commit.clone()),
            Err(why) => bail!("{FILE} is not written, because {why}"),
        }
    }

    /// `tests` are all tests of the layer, whether they will run or not.
    pub(in crate::test) fn add_layer(&self, layer: Layer, tests: &[TestCase]) -> Result<()> {
        let mut names = BTreeSet::new();
        for name in tests.iter().filter_map(TestCase::ledger_row) {
            self.rows.lock().entry((layer, name.to_owned())).or_default().tests += 1;
            names.insert(name);
        }
        self.edit(|ledger, _| ledger.set_rows(layer, &names))
    }

    /// Returns whether the test may start. When the time is up, only rows that have begun are completed.
    pub(in crate::test) fn begin(&self, layer: Layer, case: &TestCase, is_time_up: bool) -> bool {
        let mut rows = self.rows.lock();
        let Some(row) = case.ledger_row().and_then(|name| rows.get_mut(&(layer, name.to_owned()))) else {
            return !is_time_up;
        };
        if !is_time_up {
            row.started.get_or_insert_with(Instant::now);
        }
        row.started.is_some()
    }

    pub(super) fn has_begun(&self, name: &RowName) -> bool {
        self.rows.lock().get(name).is_some_and(|row| row.started.is_some())
    }

    /// A failure is written at once, and a pass only when every test of the row has passed in every round.
    pub(in crate::test) fn end(
        &self,
        layer: Layer,
        case: &TestCase,
        verdict: RowVerdict,
        took: Duration,
    ) -> Result<()> {
        let Some(name) = case.ledger_row().map(|name| (layer, name.to_owned())) else { return Ok(()) };
        let mut rows = self.rows.lock();
        let Some(row) = rows.get_mut(&name) else { return Ok(()) };
        row.results += 1;
        row.verdict = row.verdict.max(verdict);
        if verdict == RowVerdict::Passed && row.results < row.tests * self.rounds {
            return Ok(());
        }
        let took = row.started.filter(|_| row.tests > 1).map_or(took, |started| started.elapsed());
        self.edit(|ledger, commit| {
            // A test that could not run has not mended its last failure.
            if row.verdict == RowVerdict::Skipped
                && ledger.last_run(&name).is_some_and(|run| run.verdict == RowVerdict::Failed)
            {
                return;
            }
            ledger
                .0
                .insert(name, Some(LastRun { verdict: row.verdict, commit, took, ended: SystemTime::now() }));
        })
    }

    fn edit(&self, change: impl FnOnce(&mut Ledger, String)) -> Result<()> {
        match self.tested_commit() {
            Ok(commit) => Ledger::edit(&self.tree, |ledger| change(ledger, commit)),
            Err(why) => {
                println!("{why}");
                Ok(())
            }
        }
    }
}

fn ensure_unchanged(tree: &Path, commit: &str) -> Result<()> {
    let changed = code::changed_code(tree, commit)?;
    ensure!(
        changed.is_empty(),
        "the code differs from commit {commit} ({:.200}); commit it, and run again",
        changed.join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::RowVerdict::{Failed, Passed, Skipped};
    use super::*;
    use crate::command;
    use crate::test::case::LedgerRow;

    /// A repository, and a run in it of `tests` tests that share one row.
    struct RecordedRun {
        tree: tempfile::TempDir,
        case: TestCase,
        recorder: Recorder,
    }

    fn commit(tree: &Path) {
        for line in [
            "init",
            "add .",
            "-c user.name=test -c user.email=test@example.test commit --no-gpg-sign -m test",
        ] {
            command::output(command::command("git", line.split(' ')).current_dir(tree)).unwrap();
        }
    }

    impl RecordedRun {
        fn new(tests: usize, rounds: u16) -> Self {
            let tree = tempfile::tempdir().unwrap();
            fs::create_dir(tree.path().join("tests")).unwrap();
            fs::write(tree.path().join("code.rs"), "").unwrap();
            commit(tree.path());
            let case = TestCase { row: LedgerRow::Named("row".into()), ..TestCase::function("a", || Ok(())) };
            let recorder = Recorder::new(tree.path(), rounds, None);
            recorder.add_layer(Layer::Sim, &vec![case.clone(); tests]).unwrap();
            Self { tree, case, recorder }
        }

        fn row_after(&self, verdict: RowVerdict) -> Option<RowVerdict> {
            self.recorder.end(Layer::Sim, &self.case, verdict, Duration::ZERO).unwrap();
            Ledger::read(self.tree.path()).unwrap().0[&(Layer::Sim, "row".to_owned())]
                .as_ref()
                .map(|run| run.verdict)
        }
    }

    #[test]
    fn a_row_passes_only_if_all_of_it_has_passed() {
        for (tests, rounds) in [(2, 1), (1, 2)] {
            for (first, expected) in
                [(Passed, [None, Some(Passed)]), (Skipped, [Some(Skipped); 2]), (Failed, [Some(Failed); 2])]
            {
                let run = RecordedRun::new(tests, rounds);
                assert_eq!([first, Passed].map(|verdict| run.row_after(verdict)), expected);
            }
        }
    }

    #[test]
    fn only_the_manual_may_change_during_a_run() {
        for is_committed in [false, true] {
            for (file, expected) in [("code.rs", None), ("new file.rs", None), ("page.md", Some(Passed))] {
                let run = RecordedRun::new(1, 1);
                fs::write(run.tree.path().join(file), "edited").unwrap();
                if is_committed {
                    commit(run.tree.path());
                }
                assert_eq!(run.row_after(Passed), expected, "{file}");
                fs::write(run.tree.path().join(file), "").unwrap();
                assert_eq!(run.row_after(Passed), expected, "{file}, undone");
            }
        }
    }

    #[test]
    fn a_row_that_has_begun_outlasts_the_time() {
        let run = RecordedRun::new(2, 1);
        let may_start =
            [true, false, true].map(|is_time_up| run.recorder.begin(Layer::Sim, &run.case, is_time_up));
        assert_eq!(may_start, [false, true, true]);
    }
}

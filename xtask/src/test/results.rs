//! Keeps the results of a run: a file of times, each test's output, and the list for `--failed`. Each result is
//! written at once, so an interrupted run keeps what it has found.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use parking_lot::Mutex;

use super::case::TestCase;
use super::layers::Layer;
use crate::cache;

const KEPT_RUNS: usize = 20;
const TIMES: &str = "times.tsv";
const FAILED: &str = "failed.txt";
/// Stands for the tests of a layer that could not be built or prepared.
const SETUP: &str = "(setup)";

#[derive(Clone)]
pub(super) enum TestOutcome {
    Passed,
    Failed(String),
    Skipped(String),
}

/// The tests that failed when they last ran, each as its layer and name.
pub(super) struct FailedTests(BTreeSet<String>);

impl FailedTests {
    pub(super) fn read(home: &Path) -> Result<Self> {
        match fs::read_to_string(home.join(FAILED)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::parse("")),
            other => Ok(Self::parse(&other.context("reading the list of failed tests")?)),
        }
    }

    pub(super) fn parse(text: &str) -> Self {
        Self(text.lines().map(str::to_owned).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_layer(&self, layer: Layer) -> bool {
        self.0.iter().any(|line| line.starts_with(&format!("{layer} ")))
    }

    pub(super) fn has_test(&self, layer: Layer, name: &str) -> bool {
        self.0.contains(&format!("{layer} {name}"))
    }

    pub(super) fn has_setup(&self, layer: Layer) -> bool {
        self.has_test(layer, SETUP)
    }

    fn edit(home: &Path, change: impl FnOnce(&mut BTreeSet<String>)) -> Result<()> {
        let _lock = cache::lock(&home.join("lock"))?;
        let Self(before) = Self::read(home)?;
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            let text: String = after.into_iter().map(|line| line + "\n").collect();
            fs_err::write(home.join(FAILED), text)?;
        }
        Ok(())
    }
}

pub(super) struct Results {
    home: PathBuf,
    directory: PathBuf,
    times: File,
    tally: Mutex<Tally>,
}

#[derive(Default)]
struct Tally {
    tests: Vec<(Layer, String, TestOutcome)>,
    layers: BTreeMap<Layer, Duration>,
}

impl Tally {
    fn failures(&self) -> impl Iterator<Item = (Layer, &str, &str)> {
        self.tests.iter().filter_map(|(layer, name, outcome)| match outcome {
            TestOutcome::Failed(why) => Some((*layer, name.as_str(), why.as_str())),
            _ => None,
        })
    }

    fn describe(&self, only: Option<Layer>) -> String {
        let (mut passed, mut failed, mut skipped) = (0, 0, 0);
        for (_, _, outcome) in self.tests.iter().filter(|(layer, ..)| only.is_none_or(|only| only == *layer))
        {
            match outcome {
                TestOutcome::Passed => passed += 1,
                TestOutcome::Failed(_) => failed += 1,
                TestOutcome::Skipped(_) => skipped += 1,
            }
        }
        let skipped = if skipped > 0 { format!(", {skipped} skipped") } else { String::new() };
        format!("{passed} passed, {failed} failed{skipped}")
    }
}

impl Results {
    /// Makes the directory of a new run in `home`, and removes the oldest ones.
    pub(super) fn create(home: &Path) -> Result<Self> {
        let directory = home.join(SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros().to_string());
        fs_err::create_dir_all(&directory)?;
        let runs: BTreeSet<_> = fs::read_dir(home)?.flatten().map(|entry| entry.path()).collect();
        runs.iter()
            .filter(|run| run.is_dir())
            .rev()
            .skip(KEPT_RUNS)
            .try_for_each(|run| cache::remove(run))?;
        let mut times = File::create(directory.join(TIMES)).context("creating the file of times")?;
        writeln!(times, "seconds\tresult\tlayer\ttest")?;
        Ok(Self { home: home.to_owned(), directory, times, tally: Mutex::default() })
    }

    pub(super) fn log(&self, layer: Layer, name: &str, round: u16) -> PathBuf {
        self.directory.join(format!("{layer}.{:.230}.{round}.log", name.replace("::", ".").replace('/', "-")))
    }

    /// Drops renamed and deleted tests from the list of failures.
    pub(super) fn forget_others(&self, layer: Layer, tests: &[TestCase]) -> Result<()> {
        let exists = |name: &str| name == SETUP || tests.iter().any(|case| case.name == name);
        FailedTests::edit(&self.home, |all| {
            all.retain(|line| line.strip_prefix(&format!("{layer} ")).is_none_or(exists));
        })
    }

    pub(super) fn record(
        &self,
        layer: Layer,
        name: &str,
        took: Duration,
        outcome: &TestOutcome,
    ) -> Result<()> {
        let mut tally = self.tally.lock();
        tally.tests.push((layer, name.to_owned(), outcome.clone()));
        // A later repetition does not make up for a failure.
        let has_failed = tally.failures().any(|failure| (failure.0, failure.1) == (layer, name));
        let result = match outcome {
            TestOutcome::Passed => "passed",
            TestOutcome::Failed(_) => "failed",
            TestOutcome::Skipped(_) => return self.write_time(took, "skipped", layer, name),
        };
        self.write_time(took, result, layer, name)?;
        self.mark(layer, name, has_failed)
    }

    /// `took` includes the builds. An error counts as one failed test.
    pub(super) fn end_layer(&self, layer: Layer, took: Duration, outcome: Result<()>) -> Result<()> {
        *self.tally.lock().layers.entry(layer).or_default() += took;
        self.write_time(took, "total", layer, "")?;
        let Err(error) = outcome else { return self.mark(layer, SETUP, false) };
        println!("{error:#}");
        self.record(layer, SETUP, took, &TestOutcome::Failed(format!("{error:#}")))
    }

    fn mark(&self, layer: Layer, name: &str, has_failed: bool) -> Result<()> {
        let line = format!("{layer} {name}");
        FailedTests::edit(&self.home, |all| _ = if has_failed { all.insert(line) } else { all.remove(&line) })
    }

    fn write_time(&self, took: Duration, result: &str, layer: Layer, name: &str) -> Result<()> {
        writeln!(&self.times, "{:.2}\t{result}\t{layer}\t{name}", took.as_secs_f64())
            .context("writing a time")
    }

    pub(super) fn has_failures(&self) -> bool {
        self.tally.lock().failures().next().is_some()
    }

    /// Returns whether no test has failed.
    pub(super) fn print_summary(&self) -> bool {
        let tally = self.tally.lock();
        println!("====");
        // Repeat the failures, with long lines cut so that every failure fits into the end of a log.
        for (layer, name, why) in tally.failures() {
            println!("FAILED {layer} {name}");
            why.lines().for_each(|line| println!("  {line:.300}"));
        }
        let reasons: BTreeSet<_> = tally
            .tests
            .iter()
            .filter_map(|(.., outcome)| match outcome {
                TestOutcome::Skipped(why) => Some(why),
                _ => None,
            })
            .collect();
        for reason in reasons {
            println!("skipped: {reason}");
        }
        for (layer, took) in &tally.layers {
            println!("{layer:<12} {:>7.1} s  {}", took.as_secs_f64(), tally.describe(Some(*layer)));
        }
        println!("Times, with each test's output beside them: {}", self.directory.join(TIMES).display());
        let has_passed = tally.failures().next().is_none();
        if !has_passed {
            println!("`cargo xtask test --failed` runs the failed tests again.");
        }
        println!("{}", tally.describe(None));
        has_passed
    }
}

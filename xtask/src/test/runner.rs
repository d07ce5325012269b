//! Runs the tests of a layer with libtest-mimic: first those that may overlap, then the others one by one.
//!
//! Each test is a process, so that the order of tests cannot change a result. cargo-nextest is not used,
//! because it takes minutes to compile, and lints, charts and simulators would still need a runner around it.

use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use libtest_mimic::{Arguments, Completion, Trial};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::case::{TestCase, Tier, Work};
use super::fixtures::Fixtures;
use super::layers::Layer;
use super::ledger::RowVerdict;
use super::ledger::recorder::Recorder;
use super::results::{Results, TestOutcome};
use crate::command;

/// A test that prints nothing for this long hangs. The tests' own timeouts are shorter.
const PATIENCE: Duration = Duration::from_mins(35);
/// How much of a failed test's output is printed at once, and how much again at the end of the run.
const PRINTED_LINES: usize = 400;
const REPEATED_LINES: usize = 14;

#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) repeat: u16,
    pub(super) shows_output: bool,
    pub(super) stops_at_failure: bool,
    /// No test starts later.
    pub(super) deadline: Option<Instant>,
}

pub(super) fn run(
    layer: Layer,
    tests: &[TestCase],
    fixtures: &Arc<Fixtures>,
    results: &Arc<Results>,
    recorder: &Arc<Recorder>,
    options: Options,
) -> Result<()> {
    let trial = |case: &TestCase, round| {
        let (case, fixtures, results) = (case.clone(), Arc::clone(fixtures), Arc::clone(results));
        let recorder = Arc::clone(recorder);
        Trial::ignorable_test(case.name.clone(), move || {
            let started = Instant::now();
            if options.stops_at_failure && results.has_failures() {
                let outcome = TestOutcome::Skipped("an earlier test failed".to_owned());
                results.record(layer, &case.name, Duration::ZERO, &outcome)?;
                return Ok(Completion::ignored());
            }
            if !recorder.begin(layer, &case, options.deadline.is_some_and(|deadline| deadline <= started)) {
                return Ok(Completion::ignored_with("the time is up"));
            }
            if !case.is_alone && (case.tier == Tier::Long || layer == Layer::E2e) {
                eprintln!("… {}", case.name);
            }
            let outcome = if let Some(why) = fixtures.reason_to_skip(&case) {
                TestOutcome::Skipped(why)
            } else {
                run_test(&case, &fixtures, &results.log(layer, &case.name, round), options.shows_output)
                    .map_or_else(|error| TestOutcome::Failed(format!("{error:#}")), |()| TestOutcome::Passed)
            };
            results.record(layer, &case.name, started.elapsed(), &outcome)?;
            let (verdict, completion) = match outcome {
                TestOutcome::Passed => (RowVerdict::Passed, Ok(Completion::Completed)),
                TestOutcome::Skipped(_) => (RowVerdict::Skipped, Ok(Completion::ignored())),
                TestOutcome::Failed(why) => (RowVerdict::Failed, Err(why.into())),
            };
            recorder.end(layer, &case, verdict, started.elapsed())?;
            if verdict == RowVerdict::Failed && !options.stops_at_failure {
                fixtures.check_after_failure();
            }
            completion
        })
    };
    let mut groups = [(false, layer.tests_at_once()), (true, 1)];
    // The first test is the most urgent one, so the deadline must not cut it off.
    if options.deadline.is_some() && tests.first().is_some_and(|case| case.is_alone) {
        groups.reverse();
    }
    for (is_alone, threads) in groups {
        let cases = tests.iter().filter(|case| case.is_alone == is_alone);
        let trials: Vec<_> =
            cases.flat_map(|case| (1..=options.repeat).map(|round| trial(case, round))).collect();
        if trials.is_empty() {
            continue;
        }
        let arguments =
            Arguments { test_threads: Some(threads), quiet: trials.len() > 100, ..Arguments::default() };
        let conclusion = libtest_mimic::run(&arguments, trials);
        ensure!(!conclusion.has_failed() || results.has_failures(), "a test's result was not written");
    }
    Ok(())
}

fn run_test(case: &TestCase, fixtures: &Fixtures, log: &Path, shows_output: bool) -> Result<()> {
    let mut command = match &case.work {
        Work::Function(test) => {
            return catch_unwind(AssertUnwindSafe(&**test)).ok().context("it panicked")?;
        }
        Work::Process(make) => make(fixtures)?,
    };
    let status = run_process(command.envs(fixtures.variables()), log, PATIENCE)?;
    let output = String::from_utf8_lossy(&fs::read(log)?).into_owned();
    if shows_output || !status.success() {
        println!("\n{}:\n  {}", case.name, command::last_lines(&output, PRINTED_LINES));
    }
    ensure!(status.success(), "{}\n{status}; see {}", excerpt(&output), log.display());
    // libtest also succeeds if it finds no test of that name, or ignores it.
    let is_libtest = command.get_args().any(|argument| argument == "--exact");
    ensure!(!is_libtest || output.contains(" 1 passed;"), "it has not run; see {}", log.display());
    Ok(())
}

fn run_process(command: &mut Command, log: &Path, patience: Duration) -> Result<ExitStatus> {
    let file = File::create(log).with_context(|| format!("creating {}", log.display()))?;
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?);
    let mut child = command.spawn().with_context(|| format!("starting {}", command::describe(command)))?;
    let process = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).context("watching a test")?;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        let silence = file.metadata()?.modified()?.elapsed().unwrap_or_default();
        let Some(rest) = patience.checked_sub(silence) else {
            child.kill().and_then(|()| child.wait()).context("ending a test")?;
            bail!("killed after {patience:?} without output; see {}", log.display());
        };
        let timeout = Timespec::try_from(rest)?;
        rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&timeout)))?;
    }
}

/// The lines that most likely say why a test failed.
fn excerpt(output: &str) -> String {
    let lines: Vec<&str> = output.lines().filter(|line| !line.is_empty()).collect();
    let report = lines.iter().position(|line| line.contains(" panicked at ") || line.starts_with("---- "));
    let first = report.unwrap_or(lines.len().saturating_sub(REPEATED_LINES));
    let shown =
        lines.into_iter().skip(first).take_while(|line| !["failures:", "stack backtrace:"].contains(line));
    shown.take(REPEATED_LINES).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::super::results::FailedTests;
    use super::*;

    fn passes(home: &Path, tests: &[TestCase], repeat: u16) -> bool {
        let results = Arc::new(Results::create(home).unwrap());
        let options = Options { repeat, shows_output: false, stops_at_failure: false, deadline: None };
        let recorder = Arc::new(Recorder::new(home, repeat, None));
        run(Layer::Unit, tests, &Arc::new(Fixtures::new().unwrap()), &results, &recorder, options).is_ok()
            && !results.has_failures()
    }

    #[test]
    fn a_failure_is_remembered_until_a_run_in_which_the_test_never_fails() {
        let (home, calls) = (tempfile::tempdir().unwrap(), AtomicUsize::new(0));
        let flaky = move |_: &Fixtures| {
            Ok(Command::new(if calls.fetch_add(1, SeqCst) == 0 { "false" } else { "true" }))
        };
        let flaky = [TestCase::process("flaky", flaky).alone()];
        let is_remembered = || FailedTests::read(home.path()).unwrap().has_test(Layer::Unit, "flaky");
        assert!(!passes(home.path(), &flaky, 2) && is_remembered());
        assert!(passes(home.path(), &[TestCase::function("other", || Ok(()))], 1) && is_remembered());
        assert!(passes(home.path(), &flaky, 2) && !is_remembered());
    }

    #[test]
    fn tests_overlap_unless_they_run_alone() {
        let (both, ended) = (Barrier::new(2), Arc::new(AtomicUsize::new(0)));
        let seen = Arc::clone(&ended);
        let alone =
            TestCase::function("alone", move || (seen.load(SeqCst) == 2).then_some(()).context("too early"));
        let overlapping = TestCase::function("overlapping", move || {
            both.wait();
            ended.fetch_add(1, SeqCst);
            Ok(())
        });
        assert!(passes(tempfile::tempdir().unwrap().path(), &[alone.alone(), overlapping], 2));
    }

    #[test]
    fn a_program_that_runs_no_test_does_not_pass() {
        let missing = |_: &Fixtures| Ok(command::command(std::env::current_exe()?, ["--exact", "missing"]));
        assert!(!passes(tempfile::tempdir().unwrap().path(), &[TestCase::process("missing", missing)], 1));
    }

    #[test]
    fn a_silent_process_is_killed() {
        let log = tempfile::NamedTempFile::new().unwrap();
        assert!(run_process(Command::new("sleep").arg("60"), log.path(), Duration::from_millis(50)).is_err());
    }
}

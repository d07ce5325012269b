//! `cargo xtask test`, `ci` and `check`: lists the tests of each layer, provides what the chosen ones need,
//! and runs them. The last line says how many passed and failed.

mod arguments;
mod background;
mod case;
mod chart;
mod environments;
mod fixtures;
mod layers;
mod ledger;
mod listing;
pub(crate) mod packaging;
mod results;
mod runner;
mod selection;
mod simulators;
mod stacks;
mod suites;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::{checkout, machine};
pub(crate) use arguments::Arguments;
use background::BackgroundBuilds;
pub(crate) use background::build_ahead;
use case::TestCase;
use fixtures::Fixtures;
use layers::Layer;
use ledger::Ledger;
use ledger::recorder::Recorder;
use ledger::sweep::{ChangedFiles, Sweep};
use results::{FailedTests, Results};
pub(crate) use selection::Scope;
use selection::Selection;

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    run_scope(arguments, arguments.scope())
}

pub(crate) fn ci() -> Result<ExitCode> {
    run_scope(&Arguments::default(), Scope::Ci)
}

pub(crate) fn check() -> Result<ExitCode> {
    let outcome = run_scope(&Arguments::default(), Scope::Check);
    let changes = checkout::git(&checkout::root(), &["status", "--short"])?;
    if !changes.is_empty() {
        print!("\nThese files are not committed, so CI would test something else:\n{changes}");
    }
    outcome
}

fn run_scope(arguments: &Arguments, scope: Scope) -> Result<ExitCode> {
    let home = checkout::target_directory()?.join("test-runs");
    let failed = arguments.failed.then(|| FailedTests::read(&home)).transpose()?;
    if failed.as_ref().is_some_and(FailedTests::is_empty) {
        println!("No test failed when it last ran.");
        return Ok(ExitCode::SUCCESS);
    }
    let Arguments { layer, exact, major, .. } = *arguments;
    let selection =
        Selection { layer, names: arguments.names.clone(), is_exact: exact, scope, major, failed };
    let time = arguments.time()?;
    let changes = arguments
        .changed_since()
        .map(|revision| ChangedFiles::since(&checkout::root(), revision))
        .transpose()?;
    if arguments.list {
        list(&selection, arguments.earlier_revision(), changes.as_ref())?;
        return Ok(ExitCode::SUCCESS);
    }
    let recorder =
        Recorder::new(&checkout::root(), arguments.repeat.unwrap_or(1), arguments.reason_not_to_record());
    let mut run = TestRun {
        arguments,
        selection,
        results: Arc::new(Results::create(&home)?),
        recorder: Arc::new(recorder),
        time,
    };
    if scope == Scope::Ledger {
        run.sweep(changes.as_ref())?;
    } else {
        run.each_layer()?;
    }
    Ok(if run.results.print_summary() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn list(selection: &Selection, from: &str, changes: Option<&ChangedFiles>) -> Result<()> {
    let mut tests = Vec::new();
    for layer in selection.layers() {
        tests.extend(selection.choose(layer, layer.tests(from)?).into_iter().map(|case| (layer, case)));
    }
    let names: Vec<_> = if selection.scope == Scope::Ledger {
        plan_sweep(tests, changes)?.names().cloned().collect()
    } else {
        tests.into_iter().map(|(layer, case)| (layer, case.name)).collect()
    };
    match names.iter().try_for_each(|(layer, name)| writeln!(io::stdout(), "{layer} {name}")) {
        // The reader, such as `head`, closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other.context("printing the list of tests"),
    }
}

fn plan_sweep(tests: Vec<(Layer, TestCase)>, changes: Option<&ChangedFiles>) -> Result<Sweep> {
    let mut sweep = Sweep::by_age(&Ledger::read(&checkout::root())?, tests);
    if let Some(changes) = changes {
        sweep.narrow(&checkout::root(), changes);
    }
    Ok(sweep)
}

struct TestRun<'a> {
    arguments: &'a Arguments,
    selection: Selection,
    results: Arc<Results>,
    recorder: Arc<Recorder>,
    /// For how much longer tests may start.
    time: Duration,
}

impl TestRun<'_> {
    fn each_layer(&mut self) -> Result<()> {
        let (arguments, scope) = (self.arguments, self.selection.scope);
        let is_whole = arguments.layer.is_none() && !arguments.failed && scope != Scope::Check;
        let prepare = if scope.has_layer(Layer::E2e) { machine::prepare_for_nodes } else { machine::prepare };
        if is_whole {
            prepare()?;
        }
        if is_whole && scope.has_layer(Layer::Agent) {
            machine::ensure_users_may_mount()?;
        }
        let mut builds = is_whole.then(|| BackgroundBuilds::start(scope)).transpose()?;
        for layer in self.selection.layers() {
            println!("==== {layer}");
            let started = Instant::now();
            if let Some(builds) = builds.take_if(|_| layer == Layer::E2e) {
                builds.wait()?;
            }
            let chosen = self.choose(layer);
            if let Some(chosen) = chosen.as_ref().ok().filter(|_| !arguments.failed) {
                let unknown = self.selection.unmatched_names(chosen);
                ensure!(
                    !chosen.is_empty() && unknown.is_empty(),
                    "no test matches {unknown:?}; `cargo xtask test {layer} --list --all` shows them"
                );
            }
            let outcome = chosen.and_then(|chosen| self.run_batch(layer, &chosen));
            self.results.end_layer(layer, started.elapsed(), outcome)?;
            if self.results.has_failures() && (arguments.keep || is_whole && layer == Layer::Unit) {
                println!("The other layers are left out after this failure.");
                break;
            }
        }
        Ok(())
    }

    fn sweep(&mut self, changes: Option<&ChangedFiles>) -> Result<()> {
        // Without results in the ledger, the next run would choose the same tests.
        let must_record = changes.is_none() && self.arguments.reason_not_to_record().is_none();
        if must_record {
            self.recorder.tested_commit()?;
        }
        if self.arguments.layer.is_none() {
            machine::prepare_for_nodes()?;
            machine::ensure_users_may_mount()?;
        }
        let mut tests = Vec::new();
        for layer in self.selection.layers() {
            let chosen = self.choose(layer)?;
            let unknown = self.selection.unmatched_names(&chosen);
            ensure!(unknown.is_empty(), "no long test matches {unknown:?}; {} lists them", ledger::FILE);
            tests.extend(chosen.into_iter().map(|case| (layer, case)));
        }
        let mut sweep = plan_sweep(tests, changes)?;
        while let Some((layer, tests)) = sweep.next_batch(self.time) {
            println!("==== {layer}");
            let started = Instant::now();
            let outcome = self.run_batch(layer, &tests);
            self.results.end_layer(layer, started.elapsed(), outcome)?;
            if must_record {
                self.recorder.tested_commit()?;
            }
            if self.arguments.keep && self.results.has_failures() {
                break;
            }
        }
        sweep.print_left_out(&self.recorder);
        println!("{}", Ledger::read(&checkout::root())?.summary());
        Ok(())
    }

    /// Also brings the list of failures and the ledger's rows in line with the layer's tests.
    fn choose(&self, layer: Layer) -> Result<Vec<TestCase>> {
        let tests = layer.tests(self.arguments.earlier_revision())?;
        self.results.forget_others(layer, &tests)?;
        let chosen = self.selection.choose(layer, tests.clone());
        if self.selection.scope == Scope::Ledger || chosen.iter().any(|case| case.ledger_row().is_some()) {
            self.recorder.add_layer(layer, &tests)?;
        }
        Ok(chosen)
    }

    fn run_batch(&mut self, layer: Layer, tests: &[TestCase]) -> Result<()> {
        let Arguments { names, repeat, keep, network_policies, .. } = self.arguments;
        let needs = tests.iter().flat_map(|case| case.needs.iter().cloned()).collect();
        let options = fixtures::Options { keep: *keep, network_policies: network_policies.as_deref() };
        let (fixtures, rig) = Fixtures::provide(&needs, &options)?;
        let (fixtures, started) = (Arc::new(fixtures), Instant::now());
        let options = runner::Options {
            repeat: repeat.unwrap_or(1),
            shows_output: !names.is_empty(),
            stops_at_failure: *keep,
            deadline: started.checked_add(self.time),
        };
        let outcome = runner::run(layer, tests, &fixtures, &self.results, &self.recorder, options);
        self.time = self.time.saturating_sub(started.elapsed());
        if let Some(rig) = rig.filter(|_| *keep && self.results.has_failures()) {
            rig.keep();
        }
        outcome.and(fixtures.ensure_complete())
    }
}

//! Lists the tests of each layer. A layer is a group of tests that need the same environment.

use std::fmt;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use super::case::{LedgerRow, TestCase, Tier};
use super::fixtures::Need;
use super::{chart, environments, listing, packaging, simulators, suites};
use crate::images::{DEFAULT_MAJOR, debian, earlier};
use crate::servers::released_agent;
use crate::workspace::{self, TestProgram};
use crate::{checkout, command, tidy};

/// The layers run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Layer {
    /// House rules, format, lints.
    Tidy,
    /// Tests that need no server, and generated files.
    Unit,
    /// The charts.
    Chart,
    /// Our assumptions about PostgreSQL, and our code that controls it, on real servers.
    Postgres,
    /// Real agents and PostgreSQL servers, with crashes between the agent's steps.
    Agent,
    /// The operator against an API server without nodes.
    Operator,
    /// The protocol under simulation.
    Sim,
    /// Scenarios on a real Kubernetes.
    E2e,
    /// `cargo xtask demo` and some `e2e` scenarios on other versions of Kubernetes, with IPv6 and dual stack.
    Environments,
    /// The Dockerfile, a release and arm64. `--all` leaves it out.
    Packaging,
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Layer {
    /// Tests with real servers mostly wait, so more of them run at once than there are cores.
    pub(super) fn tests_at_once(self) -> usize {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        match self {
            Self::Tidy | Self::Chart | Self::Sim => 2,
            Self::Unit | Self::Agent => (cores + 2).min(8),
            Self::Postgres | Self::Operator => 6,
            Self::E2e => 3,
            Self::Environments | Self::Packaging => 1,
        }
    }

    /// Compiles the layer's test programs, to ask them for their tests. `from` is the revision to upgrade from.
    pub(super) fn tests(self, from: &str) -> Result<Vec<TestCase>> {
        match self {
            Self::Tidy => Ok(tidy()),
            Self::Unit => unit(),
            Self::Chart => chart::tests(),
            Self::Postgres => postgres(),
            Self::Agent => agent(),
            Self::Operator => operator(),
            Self::Sim => Ok(simulators::tests()),
            Self::E2e => e2e(from),
            Self::Environments => Ok(environments::tests()),
            Self::Packaging => Ok(packaging::tests()),
        }
    }
}

fn tidy() -> Vec<TestCase> {
    let case = |(name, find_offenders): tidy::HouseRule| {
        TestCase::function(name, move || {
            let offenders = find_offenders(&checkout::root())?;
            ensure!(offenders.is_empty(), offenders.join("\n"));
            Ok(())
        })
    };
    let mut tests = vec![
        TestCase::function("clippy", || command::run("clippy", tidy::clippy())),
        TestCase::process("rustfmt", |_| Ok(checkout::cargo(["fmt", "--all", "--check"]))),
    ];
    tests.extend(tidy::HOUSE_RULES.map(case));
    tests.push(TestCase::process("dependencies that deny.toml allows", |_| tidy::deny()));
    tests
}

/// The cargo targets whose ignored tests need PostgreSQL.
const WITH_POSTGRES: [[&str; 2]; 6] = [
    ["--test", "servers"],
    ["--test", "repository"],
    ["--test", "faithful"],
    ["--test", "proxy_faithful"],
    ["--test", "supervisor"],
    ["--bin", "matriarch-client"],
];
const WITH_API_SERVER: [&str; 2] = ["--test", "api_server"];

/// Includes every ignored test that no other layer runs, so that none is forgotten.
fn unit() -> Result<Vec<TestCase>> {
    let mut tests = Vec::new();
    for program in workspace::tests(&[])? {
        let has_layer = WITH_POSTGRES.iter().chain([&WITH_API_SERVER]).any(|[_, name]| *name == program.name);
        let elsewhere = if has_layer { listing::ignored(&program)? } else { Vec::new() };
        for test in listing::all(&program)?.iter().filter(|test| !elsewhere.contains(test)) {
            let case = test.to_case(&program, None)?;
            // `check` also runs where there is no apt.
            tests.push(if test.name.contains("::apt_") { case.in_tier(Tier::Ci) } else { case });
        }
    }
    // These run cargo, which may compile, and replace programs that the others start.
    tests.extend([
        TestCase::process("doc-tests", |_| Ok(checkout::cargo(["test", "--workspace", "--locked", "--doc"])))
            .alone(),
        TestCase::process("generated-files", |_| checkout::xtask(["crd", "--check"])).alone(),
    ]);
    Ok(tests)
}

/// Tests with one of these in their names try a sample of their crashes or workloads. A variant tries them all.
const SAMPLING: [&str; 3] = ["_after_any_step", "_at_any_write", "_from_the_model_and_from_a_real_server"];

fn with_exhaustive_variant(case: TestCase) -> Result<Vec<TestCase>> {
    if !SAMPLING.iter().any(|part| case.name.contains(part)) {
        return Ok(vec![case]);
    }
    let exhaustive = case.variant("every-step", |command| {
        command.env("MATRIARCH_EVERY_STEP", "1");
        Ok(())
    })?;
    // The operator's variants run four clusters at once, which keeps the API server too busy for other tests.
    let is_alone = case.needs.contains(&Need::ControlPlane);
    Ok(vec![case, TestCase { is_alone, ..exhaustive }])
}

/// Each major version but the default has one row in the ledger, for the tests that `--major` chooses.
fn postgres() -> Result<Vec<TestCase>> {
    let mut tests = Vec::new();
    for program in workspace::tests(WITH_POSTGRES.as_flattened())? {
        for test in listing::ignored(&program)? {
            for major in debian::majors() {
                let case = test.to_case(&program, Some(major))?;
                let case = match program.name.as_str() {
                    "repository" => case.needing(Need::BackupTools),
                    "supervisor" => case.needing(Need::Supervisor),
                    _ => case,
                };
                tests.extend(with_exhaustive_variant(case)?.into_iter().map(|case| {
                    let row = match (major, case.tier) {
                        (DEFAULT_MAJOR, _) => LedgerRow::OwnIfLong,
                        (_, Tier::Long) => LedgerRow::Nowhere,
                        _ => LedgerRow::Named(format!("--major={major}")),
                    };
                    TestCase { is_on_other_major: major != DEFAULT_MAJOR, row, ..case }
                }));
            }
        }
    }
    Ok(tests)
}

/// Runs real supervisors, agents and PostgreSQL servers against a fake API server.
fn agent() -> Result<Vec<TestCase>> {
    let (program, mut tests) = (TestProgram::standalone("matriarch-agent-tests")?, Vec::new());
    let listed = listing::all(&program)?;
    for major in debian::majors() {
        for test in listed.iter().filter(|test| test.runs_on(major)) {
            let case = TestCase {
                is_on_other_major: major != DEFAULT_MAJOR,
                ..test.to_case(&program, Some(major))?
            };
            tests.push(match major {
                // Such a run says nothing about this checkout, so the ledger ignores it.
                _ if released_agent::is_wanted_everywhere() => {
                    TestCase { row: LedgerRow::Nowhere, ..case.needing(Need::ReleasedAgent) }
                }
                DEFAULT_MAJOR => case,
                _ if test.runs_on(DEFAULT_MAJOR) => TestCase { row: LedgerRow::Nowhere, ..case },
                _ => case.with_own_row(),
            });
        }
    }
    tests.extend(suites::tests(program.command().get_program()));
    Ok(tests)
}

fn operator() -> Result<Vec<TestCase>> {
    let mut tests = Vec::new();
    for program in workspace::tests(&WITH_API_SERVER)? {
        for test in listing::ignored(&program)? {
            let mut case = test.to_case(&program, None)?.needing(Need::ControlPlane);
            // Compiling the judge takes too long for CI.
            if test.name.starts_with("gitops::") {
                case = case.needing(Need::HealthJudge).in_tier(Tier::Long);
            }
            tests.extend(with_exhaustive_variant(case)?);
        }
    }
    Ok(tests)
}

/// The demo comes last, because it leaves its cluster running.
fn e2e(from: &str) -> Result<Vec<TestCase>> {
    let (program, mut tests) = (TestProgram::standalone("matriarch-e2e")?, Vec::new());
    for test in listing::all(&program)? {
        let case = test.to_case(&program, None)?.needing(Need::Rig);
        tests.extend(if test.has_tag("earlier") { from_each_revision(&case, from)? } else { vec![case] });
    }
    tests.push(life(&program, "life", &["--rounds", "20"]));
    tests.push(life(&program, "life-sites", &["--rounds", "15", "--sites"]));
    tests.push(TestCase::process("demo", |_| checkout::xtask(["demo"])).alone().needing(Need::Rig));
    Ok(tests)
}

/// Each run draws a fresh seed, so that every sweep searches new histories.
fn life(program: &TestProgram, name: &str, options: &'static [&str]) -> TestCase {
    let program = program.clone();
    let case = TestCase::process(name, move |_| {
        let mut command = program.command();
        command.arg("life").args(options);
        Ok(command)
    });
    let images = Need::Image(crate::end_to_end::life::EXTRA_IMAGES.to_owned());
    case.in_tier(Tier::Long).alone().needing(Need::Rig).needing(images)
}

/// One variant for each release, and one for `chosen` if that is another revision.
fn from_each_revision(case: &TestCase, chosen: &str) -> Result<Vec<TestCase>> {
    let unreleased = Some(chosen).filter(|chosen| !earlier::RELEASES.contains(chosen));
    let variants = earlier::RELEASES.into_iter().chain(unreleased).map(|revision| {
        let owned = revision.to_owned();
        // The operator holds the clusters of all releases before the last one.
        let is_held = earlier::RELEASES.iter().rev().skip(1).any(|release| *release == revision);
        let variant = case.variant(revision, move |command| {
            command.env("MATRIARCH_EARLIER_TREE", earlier::load(&owned, "dev")?);
            if is_held {
                command.env("MATRIARCH_EARLIER_IS_HELD", "1");
            }
            Ok(())
        })?;
        let row = if unreleased == Some(revision) { LedgerRow::Nowhere } else { LedgerRow::OwnIfLong };
        let variant = TestCase { is_other_variant: revision != chosen, row, ..variant };
        Ok(variant.needing(Need::EarlierRevision(revision.to_owned())))
    });
    variants.collect()
}

//! Runs the test suites of pgx, asyncpg, psycopg2 and PostgreSQL directly and through the proxy in both its modes, and
//! compares the outcomes. `tests/suites/differences.txt` must explain each test whose outcomes differ.

mod outcomes;
pub(super) mod root;

use std::collections::BTreeSet;
use std::ffi::OsStr;

use anyhow::{Context, Result, ensure};

use super::case::{TestCase, Tier};
use super::fixtures::Need;
use crate::cache::Cache;
use crate::checkout;
use crate::images::DEFAULT_MAJOR;
use crate::servers::ServerRoot;
use outcomes::{Outcome, Outcomes};

const SUITES: [&str; 4] = ["pgx", "asyncpg", "psycopg2", "postgres"];

/// With fewer passed tests on the direct route, the setup is broken, and equal outcomes would prove nothing.
const MIN_PASSED: usize = 200;

/// `program` is that of `tests/agent`. The suites run alone, because many of their tests have short timeouts.
pub(super) fn tests(program: &OsStr) -> [TestCase; 4] {
    SUITES.map(|suite| {
        let program = program.to_owned();
        let case = TestCase::function(&format!("suites::{suite}"), move || compare(&program, suite));
        case.in_tier(Tier::Long).alone().needing(Need::Servers(DEFAULT_MAJOR)).needing(Need::Suites)
    })
}

fn compare(program: &OsStr, suite: &str) -> Result<()> {
    let cache = Cache::open()?;
    let root = root::ensure(&cache)?;
    let explanations = read("differences.txt")?;
    let direct = run_suite(&cache, &root, program, suite, "direct")?;
    ensure!(count(&direct, Outcome::Passed) >= MIN_PASSED, "{suite} does not work without the proxy");
    let mut unexplained = BTreeSet::new();
    for route in ["proxy", "pool"] {
        let mut different = outcomes::differences(&direct, &run_suite(&cache, &root, program, suite, route)?);
        let explained = [suite, &format!("{suite}/{route}")].map(|it| explained_tests(&explanations, it));
        for test in explained.concat().iter().filter(|test| !different.remove(**test)) {
            println!("{suite}, {route}: {test} is explained, but did not differ this time");
        }
        unexplained.extend(different.iter().map(|test| format!("{suite}/{route} {test}")));
    }
    ensure!(
        unexplained.is_empty(),
        "{suite} differs through the proxy, without an explanation: {unexplained:#?}"
    );
    Ok(())
}

/// Runs one suite beside a new cluster, and keeps its output.
fn run_suite(
    cache: &Cache,
    root: &ServerRoot,
    program: &OsStr,
    suite: &str,
    route: &str,
) -> Result<Outcomes> {
    let mut runner = root.runner()?;
    runner.arg(program).args(["with-proxy", "--set=max_prepared_transactions=10", "--set=jit=off"]);
    runner.args((route == "pool").then_some("--proxy-flag=--pool-size=40"));
    runner.args(["--", "sh", "-c", &read("run.sh")?, "run.sh", suite, route]);
    let finished = runner.output().context("starting a suite")?;
    let output = String::from_utf8_lossy(&[finished.stdout, finished.stderr].concat()).into_owned();
    let log = cache.path(format!("suites/{suite}-{route}.log"));
    fs_err::write(&log, &output)?;
    ensure!(finished.status.success(), "{suite} could not run; see {}", log.display());
    let found = match suite {
        "pgx" => outcomes::of_go(&output),
        "postgres" => outcomes::of_pg_regress(&output),
        _ => outcomes::of_unittest(&output),
    };
    let [passed, failed, skipped] =
        [Outcome::Passed, Outcome::Failed, Outcome::Skipped].map(|outcome| count(&found, outcome));
    println!("{suite}, {route}: {passed} passed, {failed} failed, {skipped} skipped; see {}", log.display());
    Ok(found)
}

fn count(outcomes: &Outcomes, wanted: Outcome) -> usize {
    outcomes.values().filter(|outcome| **outcome == wanted).count()
}

fn read(file: &str) -> Result<String> {
    Ok(fs_err::read_to_string(checkout::root().join("tests/suites").join(file))?)
}

/// The tests of `suite` in the paragraphs that begin with a reason.
fn explained_tests<'a>(explanations: &'a str, suite: &str) -> Vec<&'a str> {
    let lines =
        explanations.split("\n\n").filter(|paragraph| paragraph.starts_with('#')).flat_map(str::lines);
    lines.filter_map(|line| line.strip_prefix(suite)?.strip_prefix(' ')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_without_a_reason_is_not_explained() {
        assert_eq!(explained_tests("# Why.\npgx a\nasyncpg b\n\npgx c\n", "pgx"), ["a"]);
    }
}

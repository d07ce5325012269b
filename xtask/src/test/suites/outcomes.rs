//! Reads the outcome of each test from the verbose output of the test runners of Go, Python and PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed,
    Skipped,
}

pub(super) type Outcomes = BTreeMap<String, Outcome>;

/// The tests whose outcomes differ, or that ran on only one route.
pub(super) fn differences(one: &Outcomes, other: &Outcomes) -> BTreeSet<String> {
    one.keys().chain(other.keys()).filter(|test| one.get(*test) != other.get(*test)).cloned().collect()
}

/// Subtests are left out, because they fail with their parent and some have random names.
pub(super) fn of_go(output: &str) -> Outcomes {
    let (mut outcomes, mut package) = (Outcomes::new(), "");
    for line in output.lines() {
        let (test, outcome) = match line.split(' ').collect::<Vec<_>>()[..] {
            ["package", name] => {
                package = name;
                continue;
            }
            ["---", "PASS:", test, _] => (test, Outcome::Passed),
            ["---", "SKIP:", test, _] => (test, Outcome::Skipped),
            // A test that begins and never ends has failed.
            ["---", "FAIL:", test, _] | ["===", "RUN", .., test] if !test.contains('/') => {
                (test, Outcome::Failed)
            }
            _ => continue,
        };
        outcomes.insert(format!("{package}.{test}"), outcome);
    }
    outcomes
}

pub(super) fn of_pg_regress(output: &str) -> Outcomes {
    let outcome = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["ok", _, "-" | "+", test, ..] => Some((test.to_owned(), Outcome::Passed)),
        ["not", "ok", _, "-" | "+", test, ..] => Some((test.to_owned(), Outcome::Failed)),
        _ => None,
    };
    output.lines().filter_map(outcome).collect()
}

pub(super) fn of_unittest(output: &str) -> Outcomes {
    let (mut outcomes, mut running) = (Outcomes::new(), None);
    for line in output.lines() {
        // A test begins with `name (id)`, and the summary has `FAIL: name (id)` for each failure.
        let summary = line.strip_prefix("FAIL: ").or_else(|| line.strip_prefix("ERROR: "));
        if let Some((name, rest)) = summary.unwrap_or(line).split_once(" (tests.")
            && let Some((id, _)) = rest.split_once(')')
            && !name.contains(' ')
        {
            outcomes.insert(id.to_owned(), Outcome::Failed);
            running = summary.is_none().then_some(id);
        }
        // A test's description or its own output can come between its name and its outcome.
        let outcome = match line.rsplit(" ... ").next() {
            Some("ok" | "expected failure") => Outcome::Passed,
            Some(end) if end.starts_with("skipped ") => Outcome::Skipped,
            _ => continue,
        };
        if let Some(id) = running.take() {
            outcomes.insert(id.to_owned(), outcome);
        }
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Failed, Passed, Skipped};
    use super::*;

    fn outcomes(list: &[(&str, Outcome)]) -> Outcomes {
        list.iter().map(|(test, outcome)| ((*test).to_owned(), *outcome)).collect()
    }

    #[test]
    fn a_go_test_that_never_ends_has_failed() {
        let output = "package p\n=== RUN   A\n=== RUN   A/x\n--- PASS: A (0.1s)\n    --- PASS: A/x (0s)\n\
                      --- SKIP: B (0s)\n--- FAIL: C (0s)\n=== RUN   D\npanic: timed out\n";
        let expected = [("p.A", Passed), ("p.B", Skipped), ("p.C", Failed), ("p.D", Failed)];
        assert_eq!(of_go(output), outcomes(&expected));
    }

    #[test]
    fn the_summary_of_unittest_overrides_an_earlier_outcome() {
        let output = "a (tests.T.a)\nA description. ... ok\nb (tests.T.b) ... skipped 'no'\nc (tests.T.c) ... ok\n\
                      d (tests.T.d) ... a warning\nok\ne (tests.T.e) ... ERROR\nFAIL: c (tests.T.c) (n=1)\nok\n";
        let expected = [("T.a", Passed), ("T.b", Skipped), ("T.c", Failed), ("T.d", Passed), ("T.e", Failed)];
        assert_eq!(of_unittest(output), outcomes(&expected));
    }

    #[test]
    fn a_missing_test_is_a_difference() {
        let one = outcomes(&[("same", Failed), ("changed", Passed), ("gone", Passed)]);
        let other = outcomes(&[("same", Failed), ("changed", Skipped), ("new", Failed)]);
        assert_eq!(Vec::from_iter(differences(&one, &other)), ["changed", "gone", "new"]);
    }
}

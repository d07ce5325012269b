//! Reads and writes `tests/ledger.tsv`, which holds the last result of each long test.
//!
//! The ledger is in the repository, so that a fresh clone knows which results are old. CI does not check
//! their age, because that would fail a change that is not to blame.

pub(super) mod changes;
pub(super) mod code;
pub(super) mod recorder;
pub(super) mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use clap::ValueEnum as _;

use super::layers::Layer;

pub(super) const FILE: &str = "tests/ledger.tsv";
const HEADER: &str = "layer\ttest\tresult\tcommit\tseconds\tended";
const NEVER_RAN: &str = "never";

/// A layer, and what chooses the row's tests after `cargo xtask test <layer>`.
pub(super) type RowName = (Layer, String);

/// A row of several tests gets the greatest of their verdicts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum RowVerdict {
    #[default]
    Passed,
    /// Something that the test needs could not be provided.
    Skipped,
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LastRun {
    pub(super) verdict: RowVerdict,
    pub(super) commit: String,
    pub(super) took: Duration,
    pub(super) ended: SystemTime,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger(BTreeMap<RowName, Option<LastRun>>);

impl Ledger {
    pub(super) fn read(tree: &Path) -> Result<Self> {
        match fs::read_to_string(tree.join(FILE)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            text => Self::parse(&text.with_context(|| format!("reading {FILE}"))?),
        }
    }

    /// A merge keeps the rows of both branches, so of two rows for one test the later result counts.
    fn parse(text: &str) -> Result<Self> {
        let mut ledger = Self::default();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !["", HEADER].contains(line)) {
            let (name, run) = parse_row(line).with_context(|| {
                format!(
                    "line {number} of {FILE} is not a result; delete it, and its test counts as never run"
                )
            })?;
            if ledger.last_run(&name).map(|known| known.ended) <= run.as_ref().map(|run| run.ended) {
                ledger.0.insert(name, run);
            }
        }
        Ok(ledger)
    }

    /// Replaces the file in one step, while other runners in this checkout wait.
    fn edit(tree: &Path, change: impl FnOnce(&mut Self)) -> Result<()> {
        let lock = File::open(tree).and_then(|directory| directory.lock().map(|()| directory));
        let _lock = lock.context("locking the ledger")?;
        let mut ledger = Self::read(tree)?;
        change(&mut ledger);
        let partial = tree.join(format!("{FILE}.partial"));
        fs::write(&partial, ledger.to_string())
            .and_then(|()| File::open(&partial)?.sync_all())
            .and_then(|()| fs::rename(&partial, tree.join(FILE)))
            .with_context(|| format!("writing {FILE}"))
    }

    fn last_run(&self, name: &RowName) -> Option<&LastRun> {
        self.0.get(name)?.as_ref()
    }

    /// Adds the rows of new tests, and drops those of tests that are gone or no longer long.
    fn set_rows(&mut self, layer: Layer, names: &BTreeSet<&str>) {
        self.0.retain(|(other, name), _| *other != layer || names.contains(name.as_str()));
        for name in names {
            self.0.entry((layer, (*name).to_owned())).or_default();
        }
    }

    pub(super) fn summary(&self) -> String {
        let count =
            |wanted| self.0.values().filter(|run| run.as_ref().map(|run| run.verdict) == wanted).count();
        let [passed, failed, skipped] =
            [RowVerdict::Passed, RowVerdict::Failed, RowVerdict::Skipped].map(Some).map(count);
        format!(
            "In {FILE}, {passed} of {} rows pass (failed: {failed}, skipped: {skipped}, never run: {}).",
            self.0.len(),
            count(None)
        )
    }
}

fn parse_row(line: &str) -> Option<(RowName, Option<LastRun>)> {
    let [layer, name, verdict, commit, seconds, ended] = line.split('\t').collect::<Vec<_>>()[..] else {
        return None;
    };
    let name = (Layer::from_str(layer, false).ok()?, name.to_owned());
    if verdict == NEVER_RAN {
        return Some((name, None));
    }
    let run = LastRun {
        verdict: RowVerdict::from_str(verdict, false).ok()?,
        commit: commit.to_owned(),
        took: Duration::from_secs(seconds.parse().ok()?),
        ended: humantime::parse_rfc3339(ended).ok()?,
    };
    Some((name, Some(run)))
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}")?;
        self.0.iter().try_for_each(|((layer, name), run)| {
            let Some(LastRun { verdict, commit, took, ended }) = run else {
                return writeln!(f, "{layer}\t{name}\t{NEVER_RAN}\t-\t-\t-");
            };
            let verdict = verdict.to_possible_value().ok_or(fmt::Error)?;
            let ended = humantime::format_rfc3339_seconds(*ended);
            writeln!(f, "{layer}\t{name}\t{}\t{commit}\t{}\t{ended}", verdict.get_name(), took.as_secs())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "e2e\ta\tpassed\t0a\t5\t2026-01-01T00:00:00Z\n";
    const NEW: &str = "e2e\ta\tfailed\t0b\t7\t2026-01-02T00:00:00Z\n";
    const NEVER: &str = "e2e\ta\tnever\t-\t-\t-\n";

    #[test]
    fn the_later_result_survives_a_merge() {
        for rows in [[OLD, NEW, NEVER], [NEVER, NEW, OLD]] {
            let merged = Ledger::parse(&rows.concat().replace('\n', "\r\n")).unwrap();
            assert_eq!(merged.to_string(), format!("{HEADER}\n{NEW}"));
        }
    }

    #[test]
    fn a_damaged_line_is_named() {
        let error = Ledger::parse(&format!("{HEADER}\n{OLD}<<<<<<< HEAD\n")).unwrap_err();
        assert!(error.to_string().starts_with("line 3 of"), "{error}");
    }

    #[test]
    fn rows_follow_the_tests_of_their_own_layer() {
        let mut ledger = Ledger::parse(&format!("{OLD}{}", OLD.replace("e2e", "sim"))).unwrap();
        ledger.set_rows(Layer::Sim, &["b"].into());
        ledger.set_rows(Layer::E2e, &["a"].into());
        assert_eq!(ledger.to_string(), format!("{HEADER}\nsim\tb\tnever\t-\t-\t-\n{OLD}"));
    }
}

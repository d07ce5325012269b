//! Counts what a run has tried.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::entry::{Entry, EntryKind};
use super::{draw, table};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) rounds_passed: usize,
    entries: BTreeMap<String, u64>,
    pairs: BTreeMap<String, u64>,
}

impl Counts {
    /// Counts the entries of one round, and their pair if there are two.
    pub(super) fn note(&mut self, entries: &[&Entry]) {
        for entry in entries {
            *self.entries.entry(entry.name.to_owned()).or_default() += 1;
        }
        if let [first, second] = entries {
            *self.pairs.entry(pair_name(first, second)).or_default() += 1;
        }
    }

    pub(super) fn absorb(&mut self, other: Self) {
        for (name, times) in other.entries {
            *self.entries.entry(name).or_default() += times;
        }
        for (name, times) in other.pairs {
            *self.pairs.entry(name).or_default() += times;
        }
    }

    pub(super) fn of_entry(&self, entry: &Entry) -> u64 {
        self.entries.get(entry.name).copied().unwrap_or(0)
    }

    pub(super) fn of_pair(&self, first: &Entry, second: &Entry) -> u64 {
        self.pairs.get(&pair_name(first, second)).copied().unwrap_or(0)
    }
}

fn pair_name(first: &Entry, second: &Entry) -> String {
    format!("{} + {}", first.name, second.name)
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations = table::entries().filter(|entry| entry.kind == EntryKind::Operation);
        let partners = |first| table::entries().filter(|second| draw::may_meet(first, second)).count();
        let possible: usize = operations.map(partners).sum();
        writeln!(f, "rounds passed: {}", self.rounds_passed)?;
        writeln!(f, "pairs tried: {} of {possible}", self.pairs.len())?;
        let times = |entry: &Entry| format!("{} {}", entry.name, self.of_entry(entry));
        writeln!(f, "took effect: {}", table::entries().map(times).collect::<Vec<_>>().join(", "))
    }
}

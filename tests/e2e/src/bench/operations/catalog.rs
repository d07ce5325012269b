//! Lists the operations and their targets.

use crate::bench::peer::Peer;

/// The operations of a group share a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Lifecycle,
    Backups,
    Upgrade,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Unset,
    /// Every gap in the timeline has an explanation.
    NoIdleGap,
    TwoThirdsOfPeer,
    OneSecond,
    /// `percent` of the time of `by_hand`, and a surcharge.
    OfManualWork {
        by_hand: &'static Operation,
        percent: u64,
        plus: Surcharge,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Surcharge {
    Seconds(u64),
    /// The time of [`CREATE_ONE`].
    Creation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) group: Group,
    pub(super) target: Target,
}

const fn define(name: &'static str, group: Group, target: Target) -> Operation {
    Operation { name, group, target }
}

const fn compare(
    name: &'static str,
    by_hand: &'static Operation,
    percent: u64,
    plus: Surcharge,
) -> Operation {
    define(name, by_hand.group, Target::OfManualWork { by_hand, percent, plus })
}

pub(super) const CREATE: Operation = define("create", Group::Lifecycle, Target::NoIdleGap);
pub(super) const ADD_MEMBER: Operation = define("add-member", Group::Lifecycle, Target::NoIdleGap);
pub(super) const RESTART: Operation = define("restart", Group::Lifecycle, Target::TwoThirdsOfPeer);
pub(super) const STOP_AND_START: Operation = define("stop-and-start", Group::Lifecycle, Target::NoIdleGap);
pub(super) const DELETE: Operation = define("delete", Group::Lifecycle, Target::TwoThirdsOfPeer);

/// One more role, and then its database.
pub(super) const BESIDE_ONE: [Operation; 2] = [
    define("role-beside-1", Group::Lifecycle, Target::OneSecond),
    define("database-beside-1", Group::Lifecycle, Target::OneSecond),
];
pub(super) const BESIDE_MANY: [Operation; 2] = [
    define("role-beside-250", Group::Lifecycle, Target::OneSecond),
    define("database-beside-250", Group::Lifecycle, Target::OneSecond),
];

pub(super) const BACKUP_BY_HAND: Operation = define("backup-by-hand", Group::Backups, Target::Unset);
pub(super) const RESTORE_BY_HAND: Operation = define("restore-by-hand", Group::Backups, Target::Unset);
pub(super) const UPGRADE_BY_HAND: Operation = define("upgrade-by-hand", Group::Upgrade, Target::Unset);

/// The creation of one member with backups.
pub(super) const CREATE_ONE: Operation = define("create-one", Group::Backups, Target::NoIdleGap);
pub(super) const BACKUP: Operation = compare("backup", &BACKUP_BY_HAND, 105, Surcharge::Seconds(0));
pub(super) const RESTORE: Operation = compare("restore", &RESTORE_BY_HAND, 150, Surcharge::Seconds(0));
pub(super) const IN_PLACE: Operation = compare("in-place", &RESTORE_BY_HAND, 120, Surcharge::Creation);
pub(super) const UPGRADE: Operation = compare("upgrade", &UPGRADE_BY_HAND, 130, Surcharge::Seconds(6));

/// A reading command of the plugin.
pub(super) struct Reading {
    pub(super) operation: Operation,
    pub(super) arguments: &'static [&'static str],
    /// What its output must contain.
    pub(super) words: &'static str,
}

const fn read(
    name: &'static str,
    group: Group,
    arguments: &'static [&'static str],
    words: &'static str,
) -> Reading {
    Reading { operation: define(name, group, Target::Unset), arguments, words }
}

pub(super) static READINGS: [Reading; 8] = [
    read("plugin-status", Group::Lifecycle, &["status", "pg"], "pg-2"),
    read("plugin-explain", Group::Lifecycle, &["explain", "pg"], "pg-"),
    read("plugin-logs", Group::Lifecycle, &["logs", "pg"], "pg-2"),
    read("plugin-top", Group::Lifecycle, &["top", "pg", "-o", "json"], "commitsPerSecond"),
    read(
        "plugin-psql",
        Group::Lifecycle,
        &["psql", "pg", "--", "-XAtc", "TABLE data1 ORDER BY id LIMIT 1"],
        "1|",
    ),
    read("plugin-report", Group::Lifecycle, &["report", "pg", "--file", "report.tar.gz"], "report.tar.gz"),
    read("plugin-diverged-wal", Group::Lifecycle, &["diverged-wal", "pg-0"], "keeps no diverged WAL"),
    read("plugin-backups", Group::Backups, &["backups", "pg"], "Completed"),
];

/// The rows of the table.
fn all() -> impl Iterator<Item = Operation> {
    let lifecycle = [CREATE, CREATE_ONE, ADD_MEMBER, RESTART, STOP_AND_START, DELETE];
    let others = BESIDE_ONE.into_iter().chain(BESIDE_MANY).chain([BACKUP, RESTORE, IN_PLACE, UPGRADE]);
    lifecycle.into_iter().chain(others).chain(READINGS.iter().map(|reading| reading.operation))
}

impl Operation {
    fn is_called(self, name: &str) -> bool {
        let is_family = ["role", "database", "plugin"].contains(&name);
        self.name == name || (is_family && self.name.starts_with(name))
    }

    /// The operations whose times the target refers to.
    fn references(self) -> Vec<Self> {
        match self.target {
            Target::OfManualWork { by_hand, plus: Surcharge::Creation, .. } => vec![*by_hand, CREATE_ONE],
            Target::OfManualWork { by_hand, .. } => vec![*by_hand],
            _ => Vec::new(),
        }
    }
}

pub(super) fn parse_name(name: &str) -> Result<String, String> {
    if all().any(|operation| operation.is_called(name)) {
        return Ok(name.to_owned());
    }
    Err(format!("choose among {}", all().map(|operation| operation.name).collect::<Vec<_>>().join(", ")))
}

/// The operations with these names, or all if there are no names.
pub(super) fn named(names: &[String]) -> Vec<Operation> {
    all().filter(|operation| names.is_empty() || names.iter().any(|name| operation.is_called(name))).collect()
}

/// What to measure in a round of `peer`. The work by hand belongs to the checkout's rounds.
pub(super) fn select(names: &[String], peer: &Peer) -> Vec<Operation> {
    let mut selected = named(names);
    if *peer == Peer::Checkout {
        for reference in named(names).into_iter().flat_map(Operation::references) {
            if !selected.contains(&reference) {
                selected.push(reference);
            }
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_brings_along_what_its_targets_need() {
        let names = ["in-place", "restore", "role"].map(str::to_owned);
        let of = |peer: &Peer| select(&names, peer).iter().map(|it| it.name).collect::<Vec<_>>().join(" ");
        let asked = "role-beside-1 role-beside-250 restore in-place";
        assert_eq!(of(&Peer::Revision("7c5386fe".to_owned())), asked);
        assert_eq!(of(&Peer::Checkout), format!("{asked} restore-by-hand create-one"));
        assert!(parse_name("rest").unwrap_err().contains("restart, "));
    }
}

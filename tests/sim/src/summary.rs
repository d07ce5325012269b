//! Adds up the outcomes of many seeds, to show what a run has covered.

use std::collections::BTreeMap;

use crate::dice::{SECOND, seconds};
use crate::features::{Feature, Features};
use crate::run::SeedOutcome;

#[derive(Debug)]
pub struct Summary {
    pub outcomes: Vec<SeedOutcome>,
    pub processor_seconds: f64,
}

impl Summary {
    fn sum(&self, value: impl Fn(&SeedOutcome) -> u64) -> u64 {
        self.outcomes.iter().map(value).sum()
    }

    pub fn failed(&self) -> u64 {
        self.sum(|outcome| u64::from(outcome.violation.is_some()))
    }

    /// How many worlds with these features have passed every check. A world that is excused or waits for a
    /// human skips some checks, so a broad excuse could otherwise hide a whole pair of features.
    pub fn unexcused(&self, features: Features) -> u64 {
        self.sum(|outcome| {
            let passed = outcome.violation.is_none() && outcome.excused.is_none() && !outcome.waits_for_human;
            u64::from(passed && outcome.features.has_all(features))
        })
    }

    /// One line for each allowed pair of features.
    pub fn pair_lines(&self) -> Vec<String> {
        let line = |pair| {
            let drawn = self.sum(|outcome| u64::from(outcome.features.has_all(pair)));
            format!("{pair:<22} {:>5} unexcused of {drawn}", self.unexcused(pair))
        };
        Features::allowed_pairs().map(line).collect()
    }

    /// The totals, and a line for each feature that has counters and occurs in the run.
    pub fn lines(&self) -> Vec<String> {
        let of_features = [
            (Feature::Volumes, self.volumes_line()),
            (Feature::Logical, self.logical_line()),
            (Feature::Upgrades, self.upgrades_line()),
            (Feature::Pools, self.pools_line()),
        ];
        let occurs = |feature| self.outcomes.iter().any(|outcome| outcome.features.has(feature));
        let shown = of_features.into_iter().filter_map(|(feature, line)| occurs(feature).then_some(line));
        [self.totals_line()].into_iter().chain(shown).collect()
    }

    fn totals_line(&self) -> String {
        let hours = seconds(self.sum(|outcome| outcome.simulated)) / 3600.0;
        format!(
            "{} seeds, {hours:.2} cluster-hours, {} events, {} commits, {} s without any, {} faults, \
             {} elections, {} terms, {} failing seeds, {} that wait for a human, \
             {} forced promotions; {:.0} s of processor time, {:.1} cluster-hours per core-minute",
            self.outcomes.len(),
            self.sum(|outcome| outcome.events),
            self.sum(|outcome| outcome.acknowledged),
            self.sum(|outcome| outcome.gaps) / SECOND,
            self.sum(|outcome| outcome.fault_count),
            self.sum(|outcome| outcome.elections),
            self.sum(|outcome| outcome.epochs),
            self.failed(),
            self.sum(|outcome| u64::from(outcome.waits_for_human)),
            self.sum(|outcome| outcome.forced),
            self.processor_seconds,
            hours / (self.processor_seconds / 60.0)
        )
    }

    fn volumes_line(&self) -> String {
        let mut excused = BTreeMap::new();
        for limit in self.outcomes.iter().filter_map(|outcome| outcome.excused) {
            *excused.entry(limit).or_insert(0) += 1;
        }
        let faults = self.sum(|outcome| outcome.hurt_volumes);
        format!("{faults} faults of volumes or etcd; excused seeds: {excused:?}")
    }

    fn logical_line(&self) -> String {
        format!(
            "{} slots failed over, {} blocked, {} rows confirmed",
            self.sum(|outcome| outcome.logical.slots_failed_over),
            self.sum(|outcome| outcome.logical.slots_blocked),
            self.sum(|outcome| outcome.logical.rows_confirmed),
        )
    }

    fn upgrades_line(&self) -> String {
        format!(
            "{} upgrades committed, {} of them late, {} reverted, {} elections before a commit and \
             {} just after one, {} conversions discarded, {} former copies replaced",
            self.sum(|outcome| outcome.upgrades.committed),
            self.sum(|outcome| outcome.upgrades.late_commits),
            self.sum(|outcome| outcome.upgrades.reverted),
            self.sum(|outcome| outcome.upgrades.elections_before_commit),
            self.sum(|outcome| outcome.upgrades.elections_after_commit),
            self.sum(|outcome| outcome.upgrades.conversions_discarded),
            self.sum(|outcome| outcome.upgrades.former_copies_replaced),
        )
    }

    fn pools_line(&self) -> String {
        format!(
            "{} leading spares removed, {} passive members started while the record named them, \
             {} spools trimmed, {} shadows cloned anew, {} advances",
            self.sum(|outcome| outcome.pools.leading_spares_removed),
            self.sum(|outcome| outcome.pools.passive_while_named),
            self.sum(|outcome| outcome.pools.spools_trimmed),
            self.sum(|outcome| outcome.pools.shadows_recloned),
            self.sum(|outcome| outcome.pools.advances),
        )
    }
}

//! Renders the results as two Markdown tables: commits and latency by number of clients, and the resource
//! usage of idle agents and supervisors.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::StorageKind;
use super::load::LoadResult;
use super::repetition::OverheadResult;
use crate::percentiles::{figure, percentile};

/// Identifies a row: storage, major version, scale, seconds.
type RowKey = (StorageKind, u16, u32, u64);

fn key(line: &OverheadResult) -> RowKey {
    let it = &line.settings;
    (it.storage, it.major, it.scale, it.seconds)
}

pub(super) fn table(lines: &[OverheadResult]) -> String {
    let mut out = String::from(
        "| storage | PostgreSQL | clients | repetitions | bare commits/s | with agent commits/s | share of bare % | bare p50 ms | with agent p50 ms | bare p99 ms | with agent p99 ms |\n\
         |---|---|---|---|---|---|---|---|---|---|---|\n",
    );
    let mut rows: BTreeMap<(RowKey, u32), Vec<(&LoadResult, &LoadResult)>> = BTreeMap::new();
    for line in lines {
        for (with, bare) in line.agents.iter().zip(&line.bare) {
            rows.entry((key(line), with.clients)).or_default().push((with, bare));
        }
    }
    for (((storage, major, ..), clients), pairs) in rows {
        let median = |of: &dyn Fn(&(&LoadResult, &LoadResult)) -> f64| percentile(pairs.iter().map(of), 50);
        // Compare only rates from the same repetition, because the machine's load changes over time.
        let shares = || pairs.iter().map(|(with, bare)| with.commits / bare.commits * 100.0);
        let lowest = shares().fold(f64::INFINITY, f64::min);
        let _ = writeln!(
            out,
            "| {} | {major} | {clients} | {} | {} | {} | {} ({lowest:.1} to {}) | {} | {} | {} | {} |",
            storage_name(storage),
            pairs.len(),
            figure(median(&|(_, bare)| bare.commits), 0),
            figure(median(&|(with, _)| with.commits), 0),
            figure(percentile(shares(), 50), 1),
            figure(percentile(shares(), 100), 1),
            figure(median(&|(_, bare)| bare.p50), 2),
            figure(median(&|(with, _)| with.p50), 2),
            figure(median(&|(_, bare)| bare.p99), 2),
            figure(median(&|(with, _)| with.p99), 2),
        );
    }
    out.push('\n');
    write_idle_table(lines, &mut out);
    out
}

fn write_idle_table(lines: &[OverheadResult], out: &mut String) {
    out.push_str(
        "| at rest | of the | looked at | resident MiB | at most MiB | of that anonymous MiB | core % | at most % |\n\
         |---|---|---|---|---|---|---|---|\n",
    );
    let all = || lines.iter().flat_map(|line| &line.idle);
    let kinds: BTreeSet<(&str, bool)> = all().map(|it| (it.process.as_str(), it.primary)).collect();
    for (process, primary) in kinds {
        let these: Vec<_> = all().filter(|it| it.process == process && it.primary == primary).collect();
        let resident = || these.iter().map(|it| it.memory.resident as f64 / 1024.0);
        let cores = || these.iter().map(|it| it.cores * 100.0);
        let _ = writeln!(
            out,
            "| {process} | {} | {} | {} | {} | {} | {} | {} |",
            if primary { "primary" } else { "standby" },
            these.len(),
            figure(percentile(resident(), 50), 1),
            figure(percentile(resident(), 100), 1),
            figure(percentile(these.iter().map(|it| it.anonymous as f64 / 1024.0), 50), 1),
            figure(percentile(cores(), 50), 2),
            figure(percentile(cores(), 100), 2),
        );
    }
}

fn storage_name(storage: StorageKind) -> &'static str {
    match storage {
        StorageKind::Disk => "disk",
        StorageKind::Memory => "memory",
    }
}

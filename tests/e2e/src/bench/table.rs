//! Renders the results of the failover benchmark as a Markdown table of percentiles. Percentiles use the
//! nearest-rank method, so each value in the table was actually measured.
//!
//! A repetition is one measurement of one fault. The times of failed repetitions are included, because
//! otherwise failures would make a system look better. The 99th percentile is omitted below 100 repetitions,
//! where it would equal the maximum.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::line::{ResultLine, Series};
use super::steps;
use super::targets::target;
use crate::faults::Fault;

const MIN_REPETITIONS_FOR_P99: usize = 100;
/// A result's `settings` is a JSON merge patch for the cluster's manifest. An empty patch means the defaults.
const DEFAULT_SETTINGS: &str = "{}";

/// Renders one row per fault and series (a system with its settings and options). Rows follow the order of
/// [`Fault`]. For each fault, Matriarch with its default settings comes first.
pub(crate) fn table(lines: &[ResultLine]) -> String {
    let groups = grouped(lines);
    let ranks = ranks(groups.iter().map(|(_, lines)| lines.len()).max().unwrap_or(0));
    let names: Vec<&str> = ranks.iter().map(|(name, _)| *name).collect();
    let names = names.join(" / ");
    let mut out = format!(
        "| fault | system | repetitions | failed | new connections: {names} ms | kept connections: {names} ms | target p50 / p99 ms | names apart p50 / max ms | work µs | lost |\n\
         |---|---|---|---|---|---|---|---|---|---|\n"
    );
    for ((series, fault), lines) in &groups {
        let failed = lines.iter().filter(|line| line.failure.is_some()).count();
        let lost: u64 = lines.iter().map(|line| line.lost).sum();
        let apart = sorted(lines.iter().filter_map(|line| line.apart_ms));
        let work = sorted(lines.iter().filter_map(|line| line.work_us));
        let promised = target(fault, series)
            .map_or_else(|| "-".to_owned(), |target| format!("{} / {}", target.p50, target.p99));
        let _ = writeln!(
            out,
            "| {fault} | {} | {} | {failed} | {} | {} | {promised} | {} | {} | {lost} |",
            system(series),
            lines.len(),
            figures(&gaps(lines, "fresh"), &ranks),
            figures(&gaps(lines, "kept"), &ranks),
            figures(&apart, &[("p50", 50), ("max", 100)]),
            shown(percentile(&work, 50)),
        );
    }
    out
}

fn gaps(lines: &[&ResultLine], kind: &str) -> Vec<u64> {
    sorted(lines.iter().filter_map(|line| line.gap_ms.get(kind).copied()))
}

/// The percentiles that are meaningful for this number of repetitions.
fn ranks(repetitions: usize) -> Vec<(&'static str, usize)> {
    let all = [("p50", 50), ("p90", 90), ("p99", 99), ("max", 100)];
    all.into_iter().filter(|(_, percent)| *percent != 99 || repetitions >= MIN_REPETITIONS_FOR_P99).collect()
}

fn figures(values: &[u64], ranks: &[(&str, usize)]) -> String {
    if values.len() < 2 {
        return shown(values.first().copied());
    }
    let figure = |percent| {
        percentile(values, percent).filter(|_| percent != 99 || values.len() >= MIN_REPETITIONS_FOR_P99)
    };
    let figures: Vec<String> = ranks.iter().map(|(_, percent)| shown(figure(*percent))).collect();
    figures.join(" / ")
}

/// Renders the median of each step of the pause, and of the time until the system was whole again.
pub(crate) fn steps(lines: &[ResultLine]) -> String {
    let names: Vec<_> = steps::names().collect();
    let mut out = format!(
        "| fault | system | {} | fault until all are ready |\n|{}\n",
        names.join(" | "),
        "---|".repeat(names.len() + 3)
    );
    for ((series, fault), lines) in grouped(lines) {
        let median = |value: &dyn Fn(&ResultLine) -> Option<u64>| {
            shown(percentile(&sorted(lines.iter().filter_map(|line| value(line))), 50))
        };
        let medians: Vec<_> =
            names.iter().map(|name| median(&|line| line.steps_ms.get(*name).copied())).collect();
        let whole = median(&|line| line.whole_ms);
        let _ = writeln!(out, "| {fault} | {} | {} | {whole} |", system(&series), medians.join(" | "));
    }
    out
}

/// Renders the medians under a busy load. Returns `None` if no repetition had one.
pub(crate) fn busy(lines: &[ResultLine]) -> Option<String> {
    const MB: u64 = 1_000_000;
    let mut out = String::from(
        "| fault | system | pause ms | longest pause before the fault ms | until all stream s | received by the old primary MB | rewind: WAL MB | rewind: other MB |\n\
         |---|---|---|---|---|---|---|---|\n",
    );
    let mut groups = grouped(lines);
    groups.retain(|(_, lines)| lines.iter().any(|line| line.calm_gap_ms.is_some()));
    for ((series, fault), lines) in &groups {
        let columns: [fn(&ResultLine) -> Option<u64>; 6] = [
            ResultLine::longest_gap,
            |line| line.calm_gap_ms,
            |line| Some(line.whole_ms? / 1000),
            |line| Some(line.received_bytes? / MB),
            |line| Some(line.rewound?.wal_bytes / MB),
            |line| Some(line.rewound?.other_bytes / MB),
        ];
        let medians =
            columns.map(|value| shown(percentile(&sorted(lines.iter().copied().filter_map(value)), 50)));
        let _ = writeln!(out, "| {fault} | {} | {} |", system(series), medians.join(" | "));
    }
    (!groups.is_empty()).then_some(out)
}

/// Renders what became of the clients' writes. The clients retry nothing, and no write is idempotent.
pub(crate) fn commits(lines: &[ResultLine]) -> String {
    let mut out = String::from(
        "| fault | system | repetitions | acknowledged | lost | duplicated | wrongly reported | unknown | causes | failures |\n\
         |---|---|---|---|---|---|---|---|---|---|\n",
    );
    for ((series, fault), lines) in grouped(lines) {
        let sum =
            |count: fn(&ResultLine) -> u64| lines.iter().map(|line| count(line)).sum::<u64>().to_string();
        let counts = [
            sum(|line| line.acknowledged),
            sum(|line| line.lost),
            sum(|line| line.duplicated),
            sum(|line| line.wrongly_reported),
            sum(|line| line.doubtful),
        ];
        let mut failures: BTreeMap<&str, u64> = BTreeMap::new();
        for (kind, count) in lines.iter().flat_map(|line| &line.failures) {
            *failures.entry(kind).or_default() += count;
        }
        let failures: Vec<String> = failures.iter().map(|(kind, count)| format!("{kind}: {count}")).collect();
        let mut causes = BTreeMap::<_, u64>::new();
        for (cause, count) in lines.iter().flat_map(|line| &line.causes) {
            *causes.entry(cause).or_default() += count;
        }
        let causes: Vec<String> = causes.iter().map(|(cause, count)| format!("{cause:?}: {count}")).collect();
        let (counts, causes, failures) = (counts.join(" | "), causes.join(", "), failures.join(", "));
        let _ = writeln!(
            out,
            "| {fault} | {} | {} | {counts} | {causes} | {failures} |",
            system(&series),
            lines.len()
        );
    }
    out
}

/// Renders a table of the writes that a primary acknowledged while it was cut off from the other members.
/// Returns `None` if no repetition counted such writes.
pub(crate) fn isolated(lines: &[ResultLine]) -> Option<String> {
    let mut out = String::from(
        "| fault | system | repetitions | acknowledged after the cut | for at most ms |\n|---|---|---|---|---|\n",
    );
    let mut any = false;
    for ((series, fault), lines) in grouped(lines) {
        let isolated: Vec<_> = lines.iter().filter_map(|line| line.isolated).collect();
        let Some(longest) = isolated.iter().map(|it| it.for_ms).max() else { continue };
        let rows: u64 = isolated.iter().map(|it| it.acknowledged).sum();
        let _ = writeln!(out, "| {fault} | {} | {} | {rows} | {longest} |", system(&series), isolated.len());
        any = true;
    }
    any.then_some(out)
}

/// Groups lines by series and fault, in the order of the table.
pub(crate) fn grouped(lines: &[ResultLine]) -> Vec<((Series, String), Vec<&ResultLine>)> {
    let place = |name: &str| Fault::all().position(|fault| fault.name() == name).unwrap_or(usize::MAX);
    let mut groups: BTreeMap<(usize, &str, bool, Series), Vec<&ResultLine>> = BTreeMap::new();
    for line in lines {
        let series = line.series();
        let key = (place(&line.fault), line.fault.as_str(), series.settings != DEFAULT_SETTINGS, series);
        groups.entry(key).or_default().push(line);
    }
    groups.into_iter().map(|((_, fault, _, series), lines)| ((series, fault.to_owned()), lines)).collect()
}

pub(crate) fn system(series: &Series) -> String {
    let settings = (series.settings != DEFAULT_SETTINGS).then(|| format!("`{}`", series.settings));
    let options = series.options.iter().map(|option| option.replace('-', " "));
    [series.peer.clone()].into_iter().chain(settings).chain(options).collect::<Vec<_>>().join(", ")
}

fn sorted(values: impl IntoIterator<Item = u64>) -> Vec<u64> {
    let mut values: Vec<u64> = values.into_iter().collect();
    values.sort_unstable();
    values
}

fn shown(value: Option<u64>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn percentile(sorted: &[u64], percent: usize) -> Option<u64> {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::super::isolated::Isolated;
    use super::*;

    fn line(fault: &str, kept: u64) -> ResultLine {
        ResultLine {
            fault: fault.to_owned(),
            peer: "matriarch".to_owned(),
            settings: serde_json::json!({}),
            epoch_ms: Some(kept / 2),
            apart_ms: Some(kept / 3),
            work_us: Some(12),
            gap_ms: [("kept".to_owned(), kept)].into(),
            acknowledged: 10,
            ..ResultLine::default()
        }
    }

    #[test]
    fn percentiles_are_of_the_nearest_rank() {
        let values: Vec<u64> = (1..=10).collect();
        assert_eq!([50, 90, 99, 100].map(|percent| percentile(&values, percent)), [5, 9, 10, 10].map(Some));
        assert_eq!(percentile(&[7], 50), Some(7));
        assert_eq!(percentile(&[], 50), None);
    }

    #[test]
    fn a_failed_repetition_is_counted_and_so_are_its_times() {
        let failed = ResultLine { failure: Some("not whole".to_owned()), lost: 2, ..line("delete", 90_000) };
        let never = ResultLine {
            failure: Some("not whole".to_owned()),
            gap_ms: BTreeMap::new(),
            epoch_ms: None,
            apart_ms: None,
            work_us: None,
            ..line("postmaster", 0)
        };
        let lines = [never, line("delete", 700), line("delete", 900), failed];
        let table = table(&lines);
        let rows: Vec<&str> = table.lines().skip(2).collect();
        assert_eq!(
            rows,
            [
                "| postmaster | matriarch | 1 | 1 | - | - | 600 / 1500 | - | - | 0 |",
                "| delete | matriarch | 3 | 1 | - | 900 / 90000 / 90000 | 1000 / 2000 | 300 / 30000 | 12 | 2 |",
            ]
        );
    }

    #[test]
    fn other_systems_and_settings_come_below_our_defaults() {
        let other = ResultLine { peer: "other".to_owned(), ..line("postmaster", 5000) };
        let loaded = ResultLine { under: Some("pgbench".to_owned()), ..line("postmaster", 800) };
        let changed = ResultLine { settings: serde_json::json!({"a": 1}), ..line("postmaster", 900) };
        let table = table(&[changed, other, loaded, line("delete", 700), line("postmaster", 600)]);
        let systems: Vec<&str> = table.lines().skip(2).filter_map(|row| row.split(" | 1 |").next()).collect();
        assert_eq!(
            systems,
            [
                "| postmaster | matriarch",
                "| postmaster | matriarch, under pgbench",
                "| postmaster | other",
                "| postmaster | matriarch, `{\"a\":1}`",
                "| delete | matriarch",
            ]
        );
    }

    #[test]
    fn what_an_isolated_primary_acknowledged_is_a_table_of_its_own() {
        let counted = |acknowledged, for_ms| Some(Isolated { acknowledged, for_ms });
        let cut = |isolated| ResultLine { isolated, ..line("node-network", 1) };
        assert_eq!(isolated(&[line("delete", 1)]), None);
        let table = isolated(&[cut(counted(0, 0)), cut(counted(3, 70)), line("delete", 1)]).unwrap();
        let rows: Vec<&str> = table.lines().skip(2).collect();
        assert_eq!(rows, ["| node-network | matriarch | 2 | 3 | 70 |"]);
    }

    #[test]
    fn the_outcomes_of_commits_are_summed_up() {
        let failures = [("unknown 08007".to_owned(), 3)].into();
        let bad =
            ResultLine { duplicated: 1, wrongly_reported: 2, doubtful: 3, failures, ..line("delete", 1) };
        let bad = ResultLine { causes: [(super::super::unknown::Cause::NoProof, 3)].into(), ..bad };
        let table = commits(&[bad.clone(), bad]);
        assert!(
            table.ends_with(
                "| delete | matriarch | 2 | 20 | 0 | 2 | 4 | 6 | NoProof: 6 | unknown 08007: 6 |\n"
            ),
            "{table}"
        );
    }

    #[test]
    fn the_99th_percentile_needs_a_hundred_repetitions() {
        let lines: Vec<ResultLine> = (1..=100).map(|ms| line("delete", ms)).collect();
        assert!(table(&lines).contains("kept connections: p50 / p90 / p99 / max ms"));
        assert!(table(&lines).contains("| 100 | 0 | - | 50 / 90 / 99 / 100 |"));
        assert!(table(&lines[..99]).contains("| 99 | 0 | - | 50 / 90 / 99 |"), "the longest is 99");
        let fewer = [&lines[..], &[line("postmaster", 5), line("postmaster", 6)]].concat();
        assert!(table(&fewer).contains("| 2 | 0 | - | 5 / 6 / - / 6 |"));
    }
}

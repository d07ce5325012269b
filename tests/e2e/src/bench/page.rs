//! Renders the failover benchmark's report in Markdown. The report depends only on the recorded results, so
//! any machine renders the same report from them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::line::ResultLine;
use super::machine::Machine;
use super::table;

/// The report has only tables. `picture.rs` draws the charts.
pub(crate) fn page(lines: &[ResultLine]) -> String {
    let mut out = format!("## Longest time without an acknowledged write\n\n{}", table::table(lines));
    let _ =
        write!(out, "\n## Where the pause of new connections goes: medians in ms\n\n{}", table::steps(lines));
    if let Some(table) = table::busy(lines) {
        let _ = write!(out, "\n## A busy database: medians\n\n{table}");
    }
    let _ = write!(out, "\n## What became of the commits\n\n{}", table::commits(lines));
    if let Some(table) = table::isolated(lines) {
        let _ = write!(out, "\n## Acknowledged on the side that was cut off\n\n{table}");
    }
    failures(&mut out, lines);
    machines(&mut out, lines);
    out
}

fn failures(out: &mut String, lines: &[ResultLine]) {
    let failed: Vec<&ResultLine> = lines.iter().filter(|line| line.failure.is_some()).collect();
    let _ = writeln!(out, "\n## Failed repetitions\n\n{} of {}.", failed.len(), lines.len());
    if failed.is_empty() {
        return;
    }
    out.push_str("\n| when | fault | system | longest gap ms | what went wrong |\n|---|---|---|---|---|\n");
    for line in failed {
        let what: String = line.failure.iter().flat_map(|text| text.chars()).take(300).collect();
        let what = what.replace('|', "\\|").replace('\n', " ");
        let system = table::system(&line.series());
        let gap = line.longest_gap().map_or_else(|| "-".to_owned(), |ms| ms.to_string());
        let _ = writeln!(out, "| {} | {} | {system} | {gap} | {what} |", line.at, line.fault);
    }
}

fn machines(out: &mut String, lines: &[ResultLine]) {
    let mut machines: BTreeMap<(Machine, Option<&str>), usize> = BTreeMap::new();
    for line in lines {
        *machines.entry((line.machine.clone(), line.postgres.as_deref())).or_insert(0) += 1;
    }
    out.push_str(
        "\n## Machine\n\n| cores | memory GiB | kernel | Kubernetes | PostgreSQL | commit | repetitions |\n|---|---|---|---|---|---|---|\n",
    );
    for ((machine, postgres), count) in machines {
        let or = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let _ = writeln!(
            out,
            "| {} | {} | {} | {} | {} | {} | {count} |",
            or(machine.cores.map(|cores| cores.to_string())),
            or(machine.memory_gib.map(|gib| gib.to_string())),
            or(machine.kernel),
            or(machine.kubernetes),
            postgres.unwrap_or("-"),
            or(machine.commit),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_lists_failures_and_machines() {
        let line = ResultLine {
            fault: "delete".to_owned(),
            peer: "matriarch".to_owned(),
            settings: serde_json::json!({}),
            gap_ms: [("kept".to_owned(), 700)].into(),
            machine: Machine { cores: Some(2), kernel: Some("6.18".to_owned()), ..Machine::default() },
            ..ResultLine::default()
        };
        let failed = ResultLine { failure: Some("not | whole\nagain".to_owned()), ..line.clone() };
        let page = page(&[line, failed]);
        for expected in [
            "| delete | matriarch | 2 | 1 | - | 700 / 700 / 700 |",
            "1 of 2.",
            "| delete | matriarch | 700 | not \\| whole again |",
            "| 2 | - | 6.18 | - | - | - | 2 |",
        ] {
            assert!(page.contains(expected), "{expected} is not in\n{page}");
        }
    }
}

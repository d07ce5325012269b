//! Checks a restored database against the logs of the clients that wrote to the original cluster.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use serde::Deserialize;

/// A row that a test client wrote: the name of the writer, and the number of its write attempt.
pub(super) type Row = (String, i64);

#[derive(Deserialize)]
#[serde(untagged)]
enum WriterLogLine {
    Attempt { n: i64, outcome: String, began: u64, ended: u64 },
    Writer { writer: String, mode: String },
}

/// Checks the rows of a database that was restored to `moment` (microseconds since 1970). Rows acknowledged
/// before `moment` must exist. Rows whose write began after `moment` must not exist.
/// Returns the number of rows that must exist, and a message for each violation.
pub(super) fn compare(log: &str, restored: &BTreeSet<Row>, moment: u64) -> Result<(usize, Vec<String>)> {
    let (mut writer, mut acknowledged, mut wrong) = (None, 0, Vec::new());
    for (number, line) in log.lines().enumerate() {
        let line = serde_json::from_str(line);
        match line.with_context(|| format!("line {} of the client's log", number + 1))? {
            WriterLogLine::Writer { writer: name, mode } => writer = (mode != "read").then_some(name),
            WriterLogLine::Attempt { n, outcome, began, ended } => {
                let Some(writer) = &writer else { continue };
                let is_there = restored.contains(&(writer.clone(), n));
                if outcome == "ok" && ended < moment {
                    acknowledged += 1;
                    if !is_there {
                        let earlier = moment - ended;
                        wrong.push(format!("{writer} {n} is missing, acknowledged {earlier} us before"));
                    }
                }
                if began > moment && is_there {
                    wrong.push(format!("{writer} {n} is there, begun {} us after", began - moment));
                }
            }
        }
    }
    Ok((acknowledged, wrong))
}

pub(super) fn parse(rows: &str) -> Result<BTreeSet<Row>> {
    let row = |line: &str| {
        let (writer, n) = line.split_once('|').with_context(|| format!("no row: {line}"))?;
        Ok((writer.to_owned(), n.parse().with_context(|| format!("no row: {line}"))?))
    };
    rows.lines().filter(|line| !line.is_empty()).map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = r#"{"writer": "a", "mode": "kept", "table": "t"}
{"n": 1, "outcome": "ok", "began": 10, "ended": 20}
{"n": 2, "outcome": "unknown", "began": 21, "ended": 30}
{"n": 3, "outcome": "ok", "began": 31, "ended": 50}
{"n": 4, "outcome": "ok", "began": 51, "ended": 60}
{"writer": "b", "mode": "read", "table": "t"}
{"n": 1, "outcome": "ok", "began": 10, "ended": 20}"#;

    #[test]
    fn earlier_acknowledged_rows_must_exist_and_later_rows_must_not() {
        let judge = |rows: &str| compare(LOG, &parse(rows).unwrap(), 40).unwrap();
        assert_eq!(judge("a|1\n"), (1, Vec::new()));
        assert_eq!(judge("a|1\na|2\na|3\n"), (1, Vec::new()), "doubtful, or under way at that moment");
        assert_eq!(judge("a|2\n").1, ["a 1 is missing, acknowledged 20 us before"]);
        assert_eq!(judge("a|1\na|4\n").1, ["a 4 is there, begun 11 us after"]);
    }
}

//! Every attempt to write a row, and which rows a database must therefore have or lack.
//!
//! All times are in microseconds since 1970.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, Result};
use serde::Deserialize;

/// Lists the rows as ranges of their numbers, so that the answer stays short in a long life.
pub(crate) const ROWS_QUERY: &str =
    "SELECT writer, count(*), range_agg(int8range(n, n + 1)) FROM t GROUP BY writer";

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Ok,
    Error,
    Unknown,
}

#[derive(Deserialize)]
struct Attempt {
    n: u64,
    outcome: Outcome,
    began: u64,
    ended: u64,
    timeline: Option<u32>,
    text: Option<String>,
}

#[derive(Deserialize)]
struct LogHeader {
    writer: String,
}

/// The end of one client's log.
#[derive(Default)]
pub(super) struct Activity {
    /// Each of its writers has an acknowledged row that it sent at this time or later. 0 if one has none.
    pub(super) wrote_at: u64,
    pub(super) failure: Option<String>,
}

/// How far the rows of a database must reach.
#[derive(Clone, Copy)]
pub(crate) enum Reach {
    AtLeast(u64),
    /// The database was restored to this moment.
    Exactly(u64),
}

#[derive(Default)]
pub(crate) struct Comparison {
    /// The number of rows that must exist and do.
    pub(crate) found: usize,
    pub(crate) missing: Vec<String>,
    /// Rows that exist twice, or must not exist.
    pub(crate) surplus: Vec<String>,
}

enum Demand {
    Present,
    Absent(&'static str),
    Either,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// By writer, in the order of its log.
    attempts: BTreeMap<String, Vec<Attempt>>,
    /// The periods that going back in time has undone.
    pub(super) given_up: Vec<Range<u64>>,
    /// The periods that were not known to be archived at a disaster.
    pub(super) at_risk: Vec<Range<u64>>,
}

impl Ledger {
    /// Takes the new lines from a client's log, which has a header and then the attempts for each writer.
    pub(super) fn add_log(&mut self, log: &str) -> Result<Activity> {
        let lines: Vec<&str> = log.lines().collect();
        let mut times = Vec::new();
        let mut failure = None;
        for section in lines.chunk_by(|_, next| !next.starts_with(r#"{"writer""#)) {
            let Some((header, lines)) = section.split_first() else { continue };
            let header: LogHeader = serde_json::from_str(header)?;
            let attempts = self.attempts.entry(header.writer).or_default();
            for line in lines.iter().skip(attempts.len()) {
                attempts.push(serde_json::from_str(line)?);
            }
            times.push(attempts.iter().rfind(|it| it.outcome == Outcome::Ok).map_or(0, |it| it.began));
            failure = failure.or_else(|| attempts.last()?.text.clone());
        }
        Ok(Activity { wrote_at: times.into_iter().min().unwrap_or_default(), failure })
    }

    pub(crate) fn first_acknowledgement(&self) -> Option<u64> {
        self.attempts.values().filter_map(|attempts| Some(acknowledged(attempts).next()?.ended)).min()
    }

    /// Compares the answer to [`ROWS_QUERY`] with the attempts. A row without one is in flight, or its client
    /// was deleted.
    pub(crate) fn compare(&self, answer: &str, reach: Reach) -> Result<Comparison> {
        let mut result = Comparison::default();
        let mut stored = BTreeMap::new();
        for line in answer.lines() {
            let rows = StoredRows::parse(line).with_context(|| format!("no list of rows: {line}"))?;
            let distinct: u64 = rows.numbers.iter().map(|range| range.end - range.start).sum();
            if rows.count != distinct {
                result
                    .surplus
                    .push(format!("{} has {} rows for {distinct} attempts", rows.writer, rows.count));
            }
            stored.insert(rows.writer, rows.numbers);
        }
        for (writer, attempts) in &self.attempts {
            let numbers = stored.remove(writer.as_str()).unwrap_or_default();
            for attempt in attempts {
                let exists = numbers.iter().any(|range| range.contains(&attempt.n));
                let name = || format!("{writer} {} of {}", attempt.n, show_time(attempt.ended));
                match self.demand(attempt, reach) {
                    Demand::Present if exists => result.found += 1,
                    Demand::Present => result.missing.push(name()),
                    Demand::Absent(why) if exists => result.surplus.push(format!("{}, {why}", name())),
                    Demand::Absent(_) | Demand::Either => {}
                }
            }
        }
        Ok(result)
    }

    fn demand(&self, attempt: &Attempt, reach: Reach) -> Demand {
        let (Reach::AtLeast(moment) | Reach::Exactly(moment)) = reach;
        let ended_in = |period: &Range<u64>| period.contains(&attempt.ended);
        if attempt.outcome == Outcome::Error {
            Demand::Absent("which was refused")
        } else if matches!(reach, Reach::Exactly(_)) && attempt.began > moment {
            Demand::Absent("which was sent after the target")
        } else if self.given_up.iter().any(|period| ended_in(period) && attempt.began > period.start) {
            Demand::Absent("which going back in time gave up")
        } else if attempt.outcome == Outcome::Unknown
            || attempt.ended >= moment
            || self.given_up.iter().chain(&self.at_risk).any(ended_in)
        {
            Demand::Either
        } else {
            Demand::Present
        }
    }

    /// Draws a moment of `window` at which rows existed. With even `dice` it precedes a change of primary, if
    /// the window has one.
    pub(super) fn draw_moment(&self, window: Range<u64>, dice: u64) -> Option<u64> {
        let start = window.start.max(self.first_acknowledgement()? + 1);
        let change = self.last_change_of_primary(&(start..window.end)).filter(|_| dice.is_multiple_of(2));
        let length = change.unwrap_or(window.end).saturating_sub(start);
        // A share of the window lets a replay hit about the same round, although all times differ.
        Some(start + length * (dice / 2 % 1000) / 1000)
    }

    /// The last acknowledgement in `window` that came from another timeline than the newest one.
    fn last_change_of_primary(&self, window: &Range<u64>) -> Option<u64> {
        let all = || self.attempts.values().flat_map(|attempts| acknowledged(attempts));
        let present = all().max_by_key(|it| it.ended)?.timeline;
        all().filter(|it| it.timeline != present && window.contains(&it.ended)).map(|it| it.ended).max()
    }
}

fn acknowledged(attempts: &[Attempt]) -> impl Iterator<Item = &Attempt> {
    attempts.iter().filter(|attempt| attempt.outcome == Outcome::Ok)
}

/// Formats a time as RFC 3339.
pub(crate) fn show_time(micros: u64) -> String {
    jiff::Timestamp::from_microsecond(micros.cast_signed()).unwrap_or_default().to_string()
}

struct StoredRows<'a> {
    writer: &'a str,
    count: u64,
    numbers: Vec<Range<u64>>,
}

impl<'a> StoredRows<'a> {
    /// Reads a line such as `kept|3|{[1,3),[7,8)}`.
    fn parse(line: &'a str) -> Option<Self> {
        let (writer, rest) = line.split_once('|')?;
        let (count, ranges) = rest.split_once('|')?;
        let numbers = ranges.strip_prefix("{[")?.strip_suffix(")}")?.split("),[").map(|range| {
            let (start, end) = range.split_once(',')?;
            Some(start.parse::<u64>().ok()?..end.parse().ok()?)
        });
        Some(Self { writer, count: count.parse().ok()?, numbers: numbers.collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = r#"{"writer":"a"}
{"n":1,"outcome":"ok","began":10,"ended":19,"timeline":1}
{"n":2,"outcome":"ok","began":20,"ended":29,"timeline":1}
{"n":3,"outcome":"unknown","began":30,"ended":39}
{"n":4,"outcome":"error","began":40,"ended":49}
{"n":5,"outcome":"ok","began":50,"ended":59,"timeline":2}"#;
    const ALL: Reach = Reach::AtLeast(100);

    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        assert_eq!(ledger.add_log(LOG).unwrap().wrote_at, 50);
        ledger
    }

    fn missing_and_surplus(ledger: &Ledger, answer: &str, reach: Reach) -> [usize; 2] {
        let result = ledger.compare(answer, reach).unwrap();
        [result.missing.len(), result.surplus.len()]
    }

    #[test]
    fn lost_doubled_and_refused_rows_are_found() {
        for (answer, expected) in [
            ("a|3|{[1,3),[5,6)}", [0, 0]),
            ("a|5|{[1,4),[5,7)}", [0, 0]),
            ("a|2|{[1,2),[5,6)}", [1, 0]),
            ("a|4|{[1,3),[5,6)}", [0, 1]),
            ("a|5|{[1,6)}", [0, 1]),
            ("", [3, 0]),
        ] {
            assert_eq!(missing_and_surplus(&ledger(), answer, ALL), expected, "{answer}");
        }
    }

    #[test]
    fn a_log_counts_once_and_a_silent_writer_shows() {
        let mut ledger = ledger();
        assert_eq!(ledger.add_log(&format!("{LOG}\n{{\"writer\":\"b\"}}\n")).unwrap().wrote_at, 0);
        assert_eq!(missing_and_surplus(&ledger, "", ALL), [3, 0]);
    }

    #[test]
    fn a_restore_ends_at_its_target() {
        for (answer, expected) in
            [("", [1, 0]), ("a|1|{[1,2)}", [0, 0]), ("a|2|{[1,3)}", [0, 0]), ("a|3|{[1,4)}", [0, 1])]
        {
            assert_eq!(missing_and_surplus(&ledger(), answer, Reach::Exactly(25)), expected, "{answer}");
        }
    }

    #[test]
    fn going_back_must_lose_rows_and_a_disaster_may() {
        let mut back = ledger();
        back.given_up.push(15..55);
        assert_eq!(missing_and_surplus(&back, "a|1|{[5,6)}", ALL), [0, 0]);
        assert_eq!(missing_and_surplus(&back, "a|2|{[1,3)}", ALL), [1, 1]);
        let mut disaster = ledger();
        disaster.at_risk.push(20..45);
        assert_eq!(missing_and_surplus(&disaster, "a|3|{[1,3),[5,6)}", ALL), [0, 0]);
        assert_eq!(missing_and_surplus(&disaster, "", ALL), [2, 0]);
    }

    #[test]
    fn half_of_all_moments_precede_a_change_of_primary() {
        let moments = [0, 1998, 1999].map(|dice| ledger().draw_moment(0..100, dice).unwrap());
        assert_eq!(moments, [20, 28, 99]);
    }
}

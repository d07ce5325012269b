//! The test client's report, as JSON and as text. Each writer, reader and observer of the client keeps a log.
//! The report summarizes each log, and adds totals by kind of writer and by member.
//!
//! A report is clean if no guarantee is violated. Anything that could not be checked is listed separately.

mod rows;
pub(crate) mod summary;
mod text;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::attempt::{ConnectionMode, Workload};
use crate::clock::Anchor;
use crate::journal::WriterLog;
use crate::observer::observation::ObservedHost;
use crate::session::Connector;
use crate::verdict::members::{self, Members};
use crate::verdict::observed::{self, Primaries};
use crate::verdict::{self, Verdict};
use summary::{Gap, Summary, summarize};

/// The results for one log. `verdict` is empty if the log is that of a reader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Judgement {
    #[serde(flatten)]
    pub(crate) summary: Summary,
    #[serde(flatten)]
    pub(crate) verdict: Verdict,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct CheckReport {
    pub(crate) clean: bool,
    pub(crate) violations: Vec<String>,
    /// A description of everything that could not be checked.
    pub(crate) unjudged: Vec<String>,
    /// One entry for each writer and each reader.
    pub(crate) writers: Vec<Judgement>,
    /// The longest time that any writer went without an acknowledgment, by kind of writer. The key is the
    /// workload and the connection mode, such as `transfers kept`. For [`Workload::Rows`], the key is only
    /// the mode, such as `kept`.
    pub(crate) longest_gaps: BTreeMap<String, Gap>,
    /// The number of failed writes by SQLSTATE. The key `-` counts failures without a SQLSTATE.
    pub(crate) sqlstates: BTreeMap<String, u64>,
    /// The members that acknowledged writes.
    pub(crate) members: Members,
    /// The members that were observed out of recovery.
    pub(crate) primaries: Primaries,
    pub(crate) observed: Vec<ObservedHost>,
}

/// Logs whose times are aligned with each other.
pub(crate) struct Logs {
    /// Each writer's log, with its end time.
    pub(crate) journals: Vec<(WriterLog, u64)>,
    pub(crate) observed: Vec<ObservedHost>,
    /// Microseconds by which clocks of different logs may differ.
    pub(crate) skew: u64,
}

impl Logs {
    /// Converts times to the clock of the first log. A log from another machine or boot keeps its wall-clock
    /// times. If all logs come from one boot of one machine, `skew` is replaced by 0.
    pub(crate) fn new(
        mut journals: Vec<(WriterLog, u64)>,
        mut observed: Vec<ObservedHost>,
        skew: u64,
    ) -> Self {
        let anchors = || {
            journals
                .iter()
                .map(|(log, _)| &log.anchor)
                .chain(observed.iter().map(|observed| &observed.anchor))
        };
        let axis = anchors().next().cloned().unwrap_or_default();
        let boots: BTreeSet<&str> = anchors().map(|anchor| anchor.boot.as_str()).collect();
        // A single log has no skew, even if its boot ID is unknown.
        let same_clock = anchors().count() < 2 || (boots.len() == 1 && !boots.contains(""));
        let shift = |anchor: &Anchor| anchor.shift_to(&axis).unwrap_or(0);
        for (log, until) in &mut journals {
            let by = shift(&log.anchor);
            *until = until.saturating_add_signed(by);
            for attempt in &mut log.attempts {
                attempt.began = attempt.began.saturating_add_signed(by);
                attempt.ended = attempt.ended.saturating_add_signed(by);
            }
        }
        for observed in &mut observed {
            let by = shift(&observed.anchor);
            for run in &mut observed.runs {
                for time in [&mut run.began, &mut run.first_ended, &mut run.last_began, &mut run.ended] {
                    *time = time.saturating_add_signed(by);
                }
            }
        }
        Self { journals, observed, skew: if same_clock { 0 } else { skew } }
    }

    pub(crate) async fn judge(self, connector: &Connector) -> anyhow::Result<CheckReport> {
        let verdicts = self.verdicts(connector).await?;
        Ok(self.report(verdicts))
    }

    async fn verdicts(&self, connector: &Connector) -> anyhow::Result<Vec<Verdict>> {
        let session = connector.open().await?;
        let mut verdicts = vec![Verdict::default(); self.journals.len()];
        for ((log, _), verdict) in self.journals.iter().zip(&mut verdicts) {
            let identity = &log.identity;
            *verdict = match (identity.mode, identity.workload) {
                (ConnectionMode::Read, _) | (_, Workload::Appends) => continue,
                (_, Workload::Rows) => {
                    verdict::compare(&log.attempts, &rows::counted(&session, identity).await?)
                }
                (_, Workload::Deletes) => {
                    verdict::deletes::compare(&log.attempts, &rows::counted(&session, identity).await?)
                }
                (_, Workload::Transfers) => verdict::transfers::compare(
                    &log.attempts,
                    identity.size,
                    &rows::transfers(&session, identity).await?,
                    &rows::ledger(&session, &identity.table).await?,
                ),
            };
        }
        let appends = |log: &WriterLog| {
            log.identity.workload == Workload::Appends && log.identity.mode != ConnectionMode::Read
        };
        let tables: BTreeSet<&str> = self
            .journals
            .iter()
            .filter(|(log, _)| appends(log))
            .map(|(log, _)| log.identity.table.as_str())
            .collect();
        for table in tables {
            let of_table = |log: &WriterLog| appends(log) && log.identity.table == table;
            let logs: Vec<&WriterLog> =
                self.journals.iter().map(|(log, _)| log).filter(|log| of_table(log)).collect();
            let names = logs.iter().enumerate().map(|(at, log)| (log.identity.writer.as_str(), at)).collect();
            let (lengths, entries) = rows::lists(&session, table, &names).await?;
            let of_logs = verdict::appends::compare(&logs, &lengths, entries, self.skew);
            let places = self.journals.iter().zip(&mut verdicts).filter(|((log, _), _)| of_table(log));
            for ((_, place), verdict) in places.zip(of_logs) {
                *place = verdict;
            }
        }
        Ok(verdicts)
    }

    /// Builds the report. `verdicts` must be in the same order as `self.journals`.
    pub(crate) fn report(self, mut verdicts: Vec<Verdict>) -> CheckReport {
        let logs: Vec<&WriterLog> = self.journals.iter().map(|(log, _)| log).collect();
        let members = members::judge(&logs, self.skew, &mut verdicts);
        let primaries = observed::judge(&self.observed, self.skew);
        let writers: Vec<Judgement> = self
            .journals
            .iter()
            .zip(verdicts)
            .map(|((log, until), verdict)| Judgement {
                summary: summarize(&log.identity, &log.attempts, 0, *until),
                verdict,
            })
            .collect();
        let mut report = CheckReport {
            clean: false,
            violations: Vec::new(),
            unjudged: Vec::new(),
            writers,
            longest_gaps: BTreeMap::new(),
            sqlstates: BTreeMap::new(),
            members,
            primaries,
            observed: self.observed,
        };
        report.add_totals(self.skew);
        report
    }
}

impl CheckReport {
    fn add_totals(&mut self, skew: u64) {
        for Judgement { summary, verdict } in &self.writers {
            for (what, count) in verdict.violations() {
                self.violations.push(format!("{}: {count} {what}", summary.identity.writer));
            }
            if summary.identity.mode == ConnectionMode::Read {
                continue;
            }
            let (mode, workload) = (summary.identity.mode.word(), summary.identity.workload);
            let kind = match workload {
                Workload::Rows => mode.to_owned(),
                other => format!("{} {mode}", other.word()),
            };
            let longest = self.longest_gaps.entry(kind).or_default();
            if summary.longest_gap.ms >= longest.ms {
                *longest = summary.longest_gap.clone();
            }
            for (code, count) in &summary.sqlstates {
                *self.sqlstates.entry(code.clone()).or_default() += count;
            }
        }
        self.violations
            .extend(self.members.at_once.iter().map(|pair| format!("two acknowledged at once: {pair}")));
        self.violations
            .extend(self.primaries.at_once.iter().map(|pair| format!("two out of recovery at once: {pair}")));
        if self.members.unjudged > 0 {
            let count = self.members.unjudged;
            self.unjudged
                .push(format!("{count} acknowledgements that do not say by whom or on which timeline"));
        }
        if skew > 0 {
            self.unjudged.push(format!(
                "what happened within {} ms of each other in logs of different machines",
                skew / 1000
            ));
        }
        self.clean = self.violations.is_empty();
    }

    pub(crate) fn total(&self, counter: fn(&Summary) -> u64) -> u64 {
        let summaries = self.writers.iter().map(|judged| &judged.summary);
        summaries.filter(|summary| summary.identity.mode != ConnectionMode::Read).map(counter).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::AttemptOutcome;
    use crate::verdict::examples::{acknowledged, attempt, log};

    fn at(mut log: WriterLog, boot: &str, monotonic: u64, wall: u64) -> (WriterLog, u64) {
        log.anchor = Anchor { boot: boot.to_owned(), monotonic, wall };
        crate::arguments::check::with_end_time(log)
    }

    /// Returns two logs. The second log began three seconds after the first, but the wall clock was set back
    /// by five seconds in between.
    fn two_logs(boot: &str) -> Logs {
        let first = log([acknowledged(1, 10_000, 1, 1), acknowledged(2, 11_000, 2, 2)]);
        let second = log([acknowledged(1, 7_500, 1, 1)]);
        let journals = vec![at(first, "one", 1_000_000, 10_000_000), at(second, boot, 4_000_000, 8_000_000)];
        Logs::new(journals, Vec::new(), 1_000_000)
    }

    #[test]
    fn logs_of_one_boot_are_compared_by_its_monotonic_clock() {
        let logs = two_logs("one");
        assert_eq!((logs.skew, logs.journals[1].0.attempts[0].began), (0, 12_500_000));
        let report = logs.report(vec![Verdict::default(); 2]);
        assert!(!report.clean);
        assert_eq!(report.violations, ["w: 1 acknowledged by a superseded member"]);
    }

    #[test]
    fn logs_of_two_machines_are_compared_by_wall_time_and_a_margin() {
        let logs = two_logs("other");
        assert_eq!((logs.skew, logs.journals[1].0.attempts[0].began), (1_000_000, 7_500_000));
        let report = logs.report(vec![Verdict::default(); 2]);
        assert!(report.clean && report.unjudged.len() == 1, "{report:?}");
    }

    #[test]
    fn any_violation_makes_the_report_unclean_and_gaps_are_listed_by_kind() {
        let one = log([attempt(1, AttemptOutcome::Ok, 0), attempt(2, AttemptOutcome::Ok, 100)]);
        let mut other = log([attempt(1, AttemptOutcome::Ok, 0), attempt(2, AttemptOutcome::Ok, 300)]);
        other.identity.mode = ConnectionMode::Fresh;
        let logs =
            || Logs::new(vec![at(one.clone(), "b", 0, 0), at(other.clone(), "b", 0, 0)], Vec::new(), 0);
        let clean = logs().report(vec![Verdict::default(); 2]);
        assert!(clean.clean, "{clean:?}");
        let gaps: Vec<_> = clean.longest_gaps.iter().map(|(kind, gap)| (kind.as_str(), gap.ms)).collect();
        assert_eq!(gaps, [("fresh", 300), ("kept", 100)]);
        other.identity.workload = Workload::Transfers;
        let logs =
            || Logs::new(vec![at(one.clone(), "b", 0, 0), at(other.clone(), "b", 0, 0)], Vec::new(), 0);
        assert!(logs().report(vec![Verdict::default(); 2]).longest_gaps.contains_key("transfers fresh"));
        let broken = Verdict { unbalanced: 1, ..Verdict::default() };
        let report = logs().report(vec![Verdict::default(), broken]);
        assert_eq!((report.clean, report.violations.len()), (false, 1));
    }
}

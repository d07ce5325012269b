//! Formats the test client's report as plain text.

use std::fmt;

use super::CheckReport;
use crate::attempt::ConnectionMode;
use crate::observer::observation::{ObservedRole, PortState};

/// How many *runs* (series of equal poll results) are printed for each member. The JSON report has all runs.
const MAX_RUNS_SHOWN: usize = 40;

impl fmt::Display for CheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for judged in &self.writers {
            let (summary, verdict) = (&judged.summary, &judged.verdict);
            let identity = &summary.identity;
            let what = if identity.mode == ConnectionMode::Read { "reads" } else { identity.workload.word() };
            writeln!(
                f,
                "{:<32} {what:<9} {:<6} ok {:<6} error {:<4} unknown {:<3} (there {}, not {})  longest gap {} ms",
                identity.writer,
                identity.mode.word(),
                summary.ok,
                summary.error,
                summary.unknown,
                verdict.unknown_present,
                verdict.unknown_absent,
                summary.longest_gap.ms,
            )?;
            for (failure, count) in &summary.failures {
                writeln!(f, "    {count:>6} × {failure}")?;
            }
            if !verdict.examples.is_empty() {
                writeln!(f, "    {}", verdict.examples.join(", "))?;
            }
        }
        for reign in &self.members.reigns {
            let (timeline, member) = (reign.timeline, &reign.member);
            writeln!(f, "timeline {timeline}: {member} acknowledged {}", reign.acknowledged)?;
        }
        self.write_observations(f)?;
        let list = |pairs: Vec<String>| if pairs.is_empty() { "none".to_owned() } else { pairs.join(", ") };
        let gaps = self.longest_gaps.iter().map(|(kind, gap)| format!("{kind} {} ms", gap.ms)).collect();
        let codes = self.sqlstates.iter().map(|(code, count)| format!("{code} × {count}")).collect();
        writeln!(f, "longest gap: {}", list(gaps))?;
        writeln!(f, "failures by SQLSTATE: {}", list(codes))?;
        let (ok, error) = (self.total(|summary| summary.ok), self.total(|summary| summary.error));
        let unknown = self.total(|summary| summary.unknown);
        writeln!(f, "attempts: {ok} ok, {error} error, {unknown} unknown")?;
        for what in &self.unjudged {
            writeln!(f, "not judged: {what}")?;
        }
        for what in &self.violations {
            writeln!(f, "VIOLATED {what}")?;
        }
        let end = if self.clean {
            "every promise kept".to_owned()
        } else {
            format!("{} promises violated", self.violations.len())
        };
        write!(f, "{end}")
    }
}

impl CheckReport {
    /// Prints each member's observations, with times relative to the earliest observation of any member.
    fn write_observations(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let begin =
            self.observed.iter().filter_map(|observed| observed.runs.first()).map(|run| run.began).min();
        for observed in &self.observed {
            writeln!(f, "{}:", observed.host)?;
            for run in observed.runs.iter().take(MAX_RUNS_SHOWN) {
                let ms = |time: u64| time.saturating_sub(begin.unwrap_or(0)) / 1000;
                let listener = match run.seen.listener {
                    PortState::Up => "up",
                    PortState::Refused => "refused",
                    PortState::Timeout => "time-out",
                    PortState::Unknown => "unknown",
                };
                let role = match run.seen.role {
                    ObservedRole::Primary => "primary",
                    ObservedRole::Standby => "standby",
                    ObservedRole::Unknown => "role unknown",
                };
                write!(f, "    {:>8} – {:>8} ms  {listener}, {role}", ms(run.began), ms(run.ended))?;
                if let Some(timeline) = run.seen.timeline {
                    write!(f, ", timeline {timeline}")?;
                }
                if let Some(code) = &run.seen.code {
                    write!(f, ", {code}")?;
                }
                writeln!(f, " ({} looks)", run.looks)?;
            }
            if let Some(more) = observed.runs.len().checked_sub(MAX_RUNS_SHOWN + 1) {
                writeln!(f, "    … and {} more", more + 1)?;
            }
        }
        if self.primaries.two_ms > 0 {
            writeln!(f, "two members out of recovery at once for {} ms", self.primaries.two_ms)?;
        }
        Ok(())
    }
}

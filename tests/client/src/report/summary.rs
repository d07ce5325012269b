//! Statistics of the test client's attempts in a time window, computed from one log of attempts alone.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::attempt::{LoggedAttempt, WriterIdentity};
use crate::outcome::AttemptOutcome;

/// A period without an acknowledged write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Gap {
    pub(crate) ms: u64,
    /// The time of the last acknowledgment before the gap, in microseconds since 1970. If the log has no
    /// acknowledgment at all, the gap starts with the first attempt.
    pub(crate) from: u64,
    /// When the next acknowledgment arrived, or the end of the summarized time window if that is earlier.
    pub(crate) to: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Summary {
    #[serde(flatten)]
    pub(crate) identity: WriterIdentity,
    /// The number of acknowledged attempts that ended in the window.
    pub(crate) ok: u64,
    /// The number of refused attempts.
    pub(crate) error: u64,
    pub(crate) unknown: u64,
    /// Those of the unknown attempts that went through a proxy.
    pub(crate) unknown_through_proxy: Vec<LoggedAttempt>,
    /// The longest gap that overlaps the window.
    pub(crate) longest_gap: Gap,
    /// Acknowledged attempts that *began* within the window.
    pub(crate) ok_begun: u64,
    pub(crate) servers: BTreeMap<String, u64>,
    /// The number of failures by message.
    pub(crate) failures: BTreeMap<String, u64>,
    /// The number of failures by SQLSTATE. The key `-` counts failures without a SQLSTATE.
    pub(crate) sqlstates: BTreeMap<String, u64>,
    /// For a log of reads: the number of responses from a server that was not in recovery.
    pub(crate) from_primary: u64,
}

/// Summarizes the attempts that ended in the window `from..=until`. A gap that is still open ends at `until`.
pub(crate) fn summarize(
    identity: &WriterIdentity,
    attempts: &[LoggedAttempt],
    from: u64,
    until: u64,
) -> Summary {
    let mut summary = Summary {
        identity: identity.clone(),
        ok: 0,
        error: 0,
        unknown: 0,
        unknown_through_proxy: Vec::new(),
        longest_gap: Gap::default(),
        ok_begun: 0,
        servers: BTreeMap::new(),
        failures: BTreeMap::new(),
        sqlstates: BTreeMap::new(),
        from_primary: 0,
    };
    let mut last_ok = None;
    for attempt in attempts {
        let inside = attempt.ended >= from && attempt.ended <= until;
        if attempt.outcome == AttemptOutcome::Ok {
            if let Some(last) = last_ok {
                keep_longer_gap(&mut summary.longest_gap, last, attempt.ended, from, until);
            }
            last_ok = Some(attempt.ended);
            summary.ok_begun += u64::from(attempt.began >= from && attempt.began <= until);
        }
        if !inside {
            continue;
        }
        match attempt.outcome {
            AttemptOutcome::Ok => summary.ok += 1,
            AttemptOutcome::Error => summary.error += 1,
            AttemptOutcome::Unknown => summary.unknown += 1,
        }
        if attempt.outcome == AttemptOutcome::Unknown && attempt.via.is_some() {
            summary.unknown_through_proxy.push(attempt.clone());
        }
        summary.from_primary += u64::from(attempt.in_recovery == Some(false));
        if let Some(server) = attempt.server {
            *summary.servers.entry(server.to_string()).or_default() += 1;
        }
        if attempt.outcome != AttemptOutcome::Ok {
            let code = attempt.code.as_deref().unwrap_or("-");
            let text = format!("{:?} {code} {}", attempt.outcome, attempt.text.as_deref().unwrap_or("-"));
            *summary.failures.entry(text).or_default() += 1;
            *summary.sqlstates.entry(code.to_owned()).or_default() += 1;
        }
    }
    if let Some(last) = last_ok.or_else(|| attempts.first().map(|attempt| attempt.began)) {
        keep_longer_gap(&mut summary.longest_gap, last, until, from, until);
    }
    summary
}

fn keep_longer_gap(gap: &mut Gap, begin: u64, end: u64, from: u64, until: u64) {
    if end < from || begin > until {
        return;
    }
    let ms = end.min(until).saturating_sub(begin) / 1000;
    if ms > gap.ms {
        *gap = Gap { ms, from: begin, to: end.min(until) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::examples::{attempt, log};

    #[test]
    fn the_longest_gap_lies_between_acknowledgements() {
        let log = log([
            attempt(1, AttemptOutcome::Ok, 0),
            attempt(2, AttemptOutcome::Unknown, 500),
            attempt(3, AttemptOutcome::Ok, 2000),
            attempt(4, AttemptOutcome::Ok, 2010),
        ]);
        let summary = summarize(&log.identity, &log.attempts, 0, 2_011_000);
        assert_eq!((summary.longest_gap.ms, summary.ok, summary.unknown), (2000, 3, 1));
        let later = summarize(&log.identity, &log.attempts, 2_005_000, 2_011_000);
        assert_eq!(later.longest_gap.ms, 10);
    }

    #[test]
    fn a_writer_that_never_wrote_again_has_a_gap_to_the_end() {
        let log = log([attempt(1, AttemptOutcome::Ok, 0), attempt(2, AttemptOutcome::Error, 1)]);
        assert_eq!(summarize(&log.identity, &log.attempts, 0, 60_000_500).longest_gap.ms, 60_000);
    }

    #[test]
    fn failures_are_counted_by_sqlstate() {
        let coded = |n, code: Option<&str>| LoggedAttempt {
            code: code.map(Into::into),
            ..attempt(n, AttemptOutcome::Error, n.unsigned_abs())
        };
        let log = log([coded(1, Some("25006")), coded(2, Some("25006")), coded(3, None)]);
        let summary = summarize(&log.identity, &log.attempts, 0, u64::MAX);
        let expected = [("25006".to_owned(), 2), ("-".to_owned(), 1)];
        assert_eq!(summary.sqlstates, BTreeMap::from(expected));
    }
}

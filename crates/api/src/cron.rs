//! Cron expressions with five fields, evaluated in UTC.

use std::str::FromStr;

use chrono::DateTime;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;

/// Why a string is not a valid cron expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} {why}; write minute, hour, day of month, month and day of week in UTC, such as \"0 1 * * 0\" for Sundays at 01:00, or @daily"
)]
pub struct CronError {
    text: String,
    why: String,
}

/// A parsed cron expression.
#[derive(Clone, Debug)]
pub struct Cron(croner::Cron);

impl FromStr for Cron {
    type Err = CronError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let error = |why: String| CronError { text: text.to_owned(), why };
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
        let cron = parser.parse(text).map_err(|why| {
            let why = why.to_string();
            error(format!("is no cron expression ({})", why.trim_end_matches('.')))
        })?;
        let cron = Self(cron);
        // An expression can be well-formed and still never match, such as February 31.
        if cron.next(Timestamp::UNIX_EPOCH).is_none() {
            return Err(error("never comes".to_owned()));
        }
        Ok(cron)
    }
}

impl Cron {
    /// The last occurrence at or before `now`.
    pub fn last(&self, now: Timestamp) -> Option<Timestamp> {
        let now = DateTime::from_timestamp_secs(now.as_second())?;
        Timestamp::from_second(self.0.find_previous_occurrence(&now, true).ok()?.timestamp()).ok()
    }

    /// The first occurrence after `now`.
    pub fn next(&self, now: Timestamp) -> Option<Timestamp> {
        let now = DateTime::from_timestamp_secs(now.as_second())?;
        Timestamp::from_second(self.0.find_next_occurrence(&now, false).ok()?.timestamp()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last_and_next(text: &str, now: &str) -> (String, String) {
        let (cron, now): (Cron, Timestamp) = (text.parse().unwrap(), now.parse().unwrap());
        (cron.last(now).unwrap().to_string(), cron.next(now).unwrap().to_string())
    }

    #[test]
    fn occurrences_are_computed_in_utc() {
        // A Thursday.
        let now = "2026-12-24T12:00:00Z";
        for (text, last, next) in [
            ("0 12 * * *", "2026-12-24T12:00:00Z", "2026-12-25T12:00:00Z"),
            ("30 12 * * *", "2026-12-23T12:30:00Z", "2026-12-24T12:30:00Z"),
            ("0 1 * * 0", "2026-12-20T01:00:00Z", "2026-12-27T01:00:00Z"),
            ("0 1 * * MON-FRI", "2026-12-24T01:00:00Z", "2026-12-25T01:00:00Z"),
            ("*/15 * * * *", "2026-12-24T12:00:00Z", "2026-12-24T12:15:00Z"),
            ("0 0 29 2 *", "2024-02-29T00:00:00Z", "2028-02-29T00:00:00Z"),
            ("@daily", "2026-12-24T00:00:00Z", "2026-12-25T00:00:00Z"),
            ("@weekly", "2026-12-20T00:00:00Z", "2026-12-27T00:00:00Z"),
        ] {
            assert_eq!(last_and_next(text, now), (last.to_owned(), next.to_owned()), "{text}");
        }
    }

    #[test]
    fn invalid_expressions_are_refused_with_an_example() {
        for (text, why) in [
            ("", "no cron expression"),
            ("nightly", "no cron expression"),
            ("0 1 * *", "no cron expression"),
            ("0 0 1 * * *", "no cron expression"),
            ("0 25 * * *", "no cron expression"),
            ("@reboot", "no cron expression"),
            ("0 0 31 2 *", "never comes"),
        ] {
            let error = text.parse::<Cron>().expect_err(text).to_string();
            assert!(error.contains(why) && error.contains("\"0 1 * * 0\" for Sundays"), "{error}");
        }
    }
}

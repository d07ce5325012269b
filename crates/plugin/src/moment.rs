//! Reads and writes times and durations as people do.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};

pub(crate) fn parse_duration(text: &str) -> Result<Duration> {
    let duration = text.parse::<Span>().and_then(|it| it.to_duration(SpanRelativeTo::days_are_24_hours()));
    let duration = duration.ok().filter(jiff::SignedDuration::is_positive);
    Ok(duration.context("write a duration with its unit, such as 90s, 10m or 2h")?.unsigned_abs())
}

/// A time in the past, with the text from which it was read.
#[derive(Clone, Debug)]
pub(crate) struct WrittenTime {
    pub(crate) text: String,
    pub(crate) time: Timestamp,
}

pub(crate) fn parse_written(text: &str) -> Result<WrittenTime> {
    Ok(WrittenTime { text: text.trim().to_owned(), time: parse_past(text)? })
}

pub(crate) fn parse_past(text: &str) -> Result<Timestamp> {
    parse_before(text.trim(), Timestamp::now())
}

fn parse_before(text: &str, now: Timestamp) -> Result<Timestamp> {
    let time = match text.strip_suffix(" ago") {
        Some(span) => {
            span.parse::<Span>().and_then(|it| now.to_zoned(TimeZone::UTC).checked_sub(it)).map(Into::into)
        }
        // PostgreSQL's log writes UTC after the time.
        None => text.replace(" UTC", "Z").parse::<Timestamp>(),
    };
    let time = time.ok().context(
        "write a time with its zone, such as \"2026-12-24 16:30:00+01\" or 2026-12-24T15:30:00Z, or \"10 minutes ago\"",
    )?;
    ensure!(time <= now, "{time} is in the future; check the date and the time zone");
    // PostgreSQL counts in microseconds.
    Ok(Timestamp::from_microsecond(time.as_microsecond())?)
}

/// A time in UTC, in a form that [`parse_past`] reads.
pub(crate) fn write(time: Timestamp) -> String {
    format!("{time:.0}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them_and_never_guessed() {
        let now: Timestamp = "2026-12-24T15:40:00.000000700Z".parse().unwrap();
        for text in [
            "2026-12-24 16:30:00+01",
            "2026-12-24 21:00:00+05:30",
            "2026-12-24 15:30:00.000 UTC",
            "10 minutes ago",
            "10m ago",
        ] {
            assert_eq!(parse_before(text, now).unwrap().to_string(), "2026-12-24T15:30:00Z", "{text}");
        }
        for (text, why) in [
            ("2026-12-24 15:30:00", "with its zone"),
            ("10 minutes", "with its zone"),
            ("10 ago", "with its zone"),
            ("2026-12-24 16:30:00+00", "in the future"),
        ] {
            assert!(parse_before(text, now).unwrap_err().to_string().contains(why), "{text}");
        }
    }
}

//! One message of PostgreSQL, with the fields of `docs/reference/logs.md`.

use jiff::Timestamp;
use postgres::server::log_line::LogLine;
use serde_json::{Map, Value};

use crate::supervisor::log_pipe::MAX_LINE;
use crate::supervisor::output::{Level, Output, timestamp};

/// PostgreSQL's names and ours. All other fields keep their names.
const RENAMED: [(&str, &str); 3] =
    [("error_severity", "severity"), ("state_code", "sqlstate"), ("backend_type", "backend")];
/// What `log_error_verbosity = terse` leaves out of a text log. PostgreSQL ignores that value for JSON.
const DETAILS: [&str; 4] = ["detail", "hint", "internal_query", "context"];

#[derive(Debug)]
pub(in crate::supervisor) struct PostgresRecord {
    fields: Map<String, Value>,
    /// The field that a further line of text continues.
    last_field: &'static str,
}

impl PostgresRecord {
    fn new(at: Option<Timestamp>, fields: Map<String, Value>) -> Self {
        let mut record = Self { fields, last_field: "message" };
        record.set("timestamp", timestamp(at.unwrap_or_else(Timestamp::now)));
        record.set("level", level(record.field("severity")).as_str());
        record.set("logger", "postgres");
        record
    }

    /// Returns `None` if the line is damaged, because the collector was killed while it wrote.
    pub(super) fn from_json(line: &str, is_truncated: bool) -> Option<Self> {
        let mut fields: Map<String, Value> = serde_json::from_str(line).ok()?;
        for (theirs, ours) in RENAMED {
            if let Some(value) = fields.remove(theirs) {
                fields.insert(ours.to_owned(), value);
            }
        }
        fields.entry("sqlstate").or_insert_with(|| "00000".into());
        fields.retain(|name, value| !(["txid", "query_id"].contains(&name.as_str()) && *value == 0));
        if is_truncated {
            fields.insert("truncated".to_owned(), true.into());
        }
        let at = fields.get("timestamp").and_then(|at| at.as_str()?.replace(" UTC", "Z").parse().ok());
        Some(Self::new(at, fields))
    }

    pub(super) fn from_text(text: &str) -> Self {
        Self::new(None, Map::from_iter([("message".to_owned(), text.into())]))
    }

    pub(in crate::supervisor) fn from_line(line: &LogLine<'_>) -> Self {
        match *line {
            LogLine::Message { time, pid, backend, sqlstate, severity, text } => {
                let texts =
                    [("severity", severity), ("backend", backend), ("sqlstate", sqlstate), ("message", text)];
                let fields = texts.into_iter().map(|(name, text)| (name.to_owned(), text.into()));
                let mut record = Self::new(parse_time(time), fields.collect());
                record.set("pid", pid);
                record
            }
            LogLine::Continuation(text) | LogLine::Other(text) => Self::from_text(text),
        }
    }

    /// Returns false if the line begins another message.
    pub(in crate::supervisor) fn append(&mut self, line: &LogLine<'_>) -> bool {
        let text = match *line {
            LogLine::Continuation(more) if self.field(self.last_field).len() < MAX_LINE => {
                format!("{}\n{more}", self.field(self.last_field))
            }
            LogLine::Message { severity, text, .. } => {
                let Some(name) = DETAILS.into_iter().find(|name| name.eq_ignore_ascii_case(severity)) else {
                    return false;
                };
                self.last_field = name;
                text.to_owned()
            }
            _ => return false,
        };
        self.set(self.last_field, text);
        true
    }

    /// Empty if the field is missing.
    pub(super) fn field(&self, name: &str) -> &str {
        self.fields.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.fields.insert(name.to_owned(), value.into());
    }

    pub(in crate::supervisor) fn write(mut self, is_terse: bool, output: &mut Output) {
        if is_terse {
            self.fields.retain(|name, _| !DETAILS.contains(&name.as_str()));
        }
        output.line(Value::Object(self.fields).to_string().as_bytes());
    }
}

fn level(severity: &str) -> Level {
    match severity {
        "PANIC" | "FATAL" | "ERROR" => Level::Error,
        "WARNING" => Level::Warn,
        debug if debug.starts_with("DEBUG") => Level::Debug,
        _ => Level::Info,
    }
}

/// Parses the timestamp that `%n` in `log_line_prefix` produces: seconds since 1970, with milliseconds.
fn parse_time(text: &str) -> Option<Timestamp> {
    let (seconds, millis) = text.split_once('.')?;
    let (seconds, millis): (i64, i64) = (seconds.parse().ok()?, millis.parse().ok()?);
    Timestamp::from_millisecond(seconds.checked_mul(1000)?.checked_add(millis)?).ok()
}

#[cfg(test)]
mod tests {
    use postgres::server::log_line::parse;

    use super::*;

    #[test]
    fn text_and_json_give_the_same_record() {
        let mut text = PostgresRecord::from_line(&parse("pg|1700000000.123|7|1|postmaster|00000|LOG:  a"));
        assert!(text.append(&parse("pg|1700000000.123|7|2|postmaster|00000|HINT:  b")));
        assert!(text.append(&parse("\tc")));
        assert!(!text.append(&parse("pg|1700000000.123|7|3|postmaster|00000|LOG:  d")));
        let json = r#"{"timestamp":"2023-11-14 22:13:20.123 UTC","pid":7,"txid":0,"error_severity":"LOG",
            "message":"a","hint":"b\nc","backend_type":"postmaster","query_id":0}"#;
        assert_eq!(PostgresRecord::from_json(json, false).unwrap().fields, text.fields);
        assert_eq!(text.field("timestamp"), "2023-11-14T22:13:20.123000Z");
        assert_eq!(parse_time("soon"), None);
    }
}

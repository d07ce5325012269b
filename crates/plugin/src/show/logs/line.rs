//! One line of a member's log.

use std::fmt::Write as _;

use console::style;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use crate::terminal::plain;

/// The fields that the readable form shows in its first columns, or not at all.
const KNOWN: [&str; 9] =
    ["timestamp", "level", "logger", "target", "message", "severity", "backend", "sqlstate", "pid"];
/// The further fields of PostgreSQL's records that the readable form shows, before and after the message.
const WHO: [&str; 4] = ["user", "dbname", "remote_host", "application_name"];
const WHAT: [&str; 6] = ["detail", "hint", "internal_query", "context", "statement", "truncated"];

pub(crate) struct Line {
    /// When the node received it.
    pub(crate) time: Timestamp,
    pub(crate) member: String,
    pub(crate) fields: Map<String, Value>,
}

impl Line {
    /// `text` begins with the time that Kubernetes adds.
    pub(crate) fn parse(member: &str, text: &str) -> Option<Self> {
        let (time, rest) = text.split_once(' ')?;
        let fields = serde_json::from_str(rest)
            .unwrap_or_else(|_| Map::from_iter([("message".to_owned(), json!(rest))]));
        Some(Self { time: time.parse().ok()?, member: member.to_owned(), fields })
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name)?.as_str()
    }

    fn quote_fields(&self, names: &[&str]) -> String {
        names.iter().filter_map(|name| Some(format!(" {name}={}", self.fields.get(*name)?))).collect()
    }

    pub(crate) fn json(&self) -> String {
        let mut fields = self.fields.clone();
        fields.insert("pod".to_owned(), json!(self.member));
        fields.entry("timestamp").or_insert_with(|| json!(self.time));
        Value::Object(fields).to_string()
    }

    pub(crate) fn text(&self) -> String {
        let level =
            style(format!("{:<5}", plain(self.field("severity").or(self.field("level")).unwrap_or("-"))));
        let level = match self.field("level") {
            Some("ERROR") => level.red(),
            Some("WARN") => level.yellow(),
            _ => level,
        };
        let mut rest = self.field("logger").unwrap_or("agent").to_owned();
        // Writing to a string cannot fail.
        if let Some(pid) = self.fields.get("pid") {
            let _ = write!(rest, "[{pid}]");
        }
        let message = self.field("message").unwrap_or_default();
        if self.field("logger") == Some("postgres") {
            // Clients choose much of this text. The order and the quotes keep them from posing as somebody else.
            let _ = write!(rest, "{}: {message}{}", self.quote_fields(&WHO), self.quote_fields(&WHAT));
        } else {
            let _ = write!(rest, ": {message}");
            for (name, value) in self.fields.iter().filter(|(name, _)| !KNOWN.contains(&name.as_str())) {
                let _ = write!(
                    rest,
                    " {name}={}",
                    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
                );
            }
        }
        format!("{:.3} {} {level} {}", self.time, style(&self.member).cyan(), plain(&rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_one_readable_line() {
        for (logged, shown) in [
            (
                r#"{"level":"INFO","target":"a::b","message":"elected","epoch":3}"#,
                "INFO  agent: elected epoch=3",
            ),
            (
                r#"{"level":"INFO","logger":"postgres","severity":"LOG","pid":7,"message":"a\nb"}"#,
                "LOG   postgres[7]: a\\nb",
            ),
            (
                r#"{"logger":"postgres","message":"no","statement":"x","user":"a\" dbname=b","line_num":1}"#,
                r#"-     postgres user="a\" dbname=b": no statement="x""#,
            ),
            ("not JSON", "-     agent: not JSON"),
        ] {
            let line = Line::parse("pg-0", &format!("2026-12-24T15:30:00.123456789Z {logged}")).unwrap();
            assert_eq!(
                console::strip_ansi_codes(&line.text()),
                format!("2026-12-24T15:30:00.123Z pg-0 {shown}")
            );
        }
    }
}

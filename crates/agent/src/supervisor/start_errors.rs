//! The errors that PostgreSQL logs when it does not start.
//!
//! Only the log shows why a server exited before it accepted connections, so the agent receives these lines with the
//! exit. Only lines of the postmaster and the startup process are kept, and only until connections are accepted, so
//! they contain no client input.

use std::collections::VecDeque;

use postgres::log_line::LogLine;

/// Lines that are kept; the last ones name the cause.
const LINES: usize = 6;
/// Characters of one line that are kept.
const LENGTH: usize = 300;
/// The processes that a server consists of before it accepts connections.
const STARTING: [&str; 2] = ["postmaster", "startup"];
/// What the postmaster logs when it accepts connections, of a standby too.
const ACCEPTS: &str = "database system is ready to accept";
/// The SQLSTATE of messages that are not errors.
const SUCCESS: &str = "00000";

/// The errors of one start.
#[derive(Debug, Default)]
pub(super) struct StartErrors {
    lines: VecDeque<String>,
    starting: bool,
}

impl StartErrors {
    /// A postmaster is about to start.
    pub(super) fn begin(&mut self) {
        *self = Self { lines: VecDeque::new(), starting: true };
    }

    pub(super) fn observe(&mut self, line: &LogLine<'_>) {
        if !self.starting {
            return;
        }
        match line {
            LogLine::Message { text, .. } if text.starts_with(ACCEPTS) => *self = Self::default(),
            LogLine::Message { backend, sqlstate, severity, text, .. } => {
                if STARTING.contains(backend) && *sqlstate != SUCCESS && *severity != "WARNING" {
                    self.keep(text);
                }
            }
            // Lines lack our prefix if they come from the dynamic linker, or before PostgreSQL has read its settings.
            LogLine::Other(text) => self.keep(postgres::log_line::without_prefix(text)),
            LogLine::Continuation(_) => {}
        }
    }

    /// The last lines; empty once connections were accepted.
    pub(super) fn text(&self) -> String {
        self.lines.iter().map(String::as_str).collect::<Vec<_>>().join("; ")
    }

    fn keep(&mut self, text: &str) {
        if text.is_empty() {
            return;
        }
        if self.lines.len() == LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(text.chars().take(LENGTH).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(lines: &[&str]) -> String {
        let mut errors = StartErrors::default();
        errors.begin();
        for line in lines {
            errors.observe(&postgres::log_line::parse(line));
        }
        errors.text()
    }

    const MISSING: &str =
        r#"pg|1.000|7|2|postmaster|58P01|FATAL:  could not access file "not_there": No such file"#;

    #[test]
    fn a_server_that_does_not_start_says_why() {
        let started = "pg|1.000|7|1|postmaster|00000|LOG:  starting PostgreSQL 17";
        assert_eq!(after(&[started, MISSING]), r#"could not access file "not_there": No such file"#);
        let early = "2026-01-01 00:00:00.000 UTC [7] FATAL:  data directory has wrong ownership";
        assert_eq!(after(&[early]), "data directory has wrong ownership");
        let many: Vec<String> =
            (0..9).map(|n| format!("pg|1.000|7|{n}|startup|XX000|PANIC:  {n}{}", "x".repeat(999))).collect();
        let many = after(&many.iter().map(String::as_str).collect::<Vec<_>>());
        assert!(many.starts_with('3') && many.len() < 2000, "{many}");
    }

    #[test]
    fn nothing_is_kept_of_a_server_that_answered_nor_of_its_clients() {
        let ready =
            "pg|1.000|7|3|postmaster|00000|LOG:  database system is ready to accept read-only connections";
        assert_eq!(after(&[MISSING, ready, MISSING]), "");
        let client = "pg|1.000|9|1|client backend|23505|ERROR:  duplicate key value";
        assert_eq!(after(&[client]), "");
    }
}

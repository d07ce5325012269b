//! The errors that PostgreSQL logs when it does not start, or does not stay up.
//!
//! If a server exits, only its log shows why. So the supervisor sends the logged errors to the agent. These
//! errors contain no client input, because this module ignores every process that runs statements.
//!
//! Once the server accepts connections, only the errors that end it are kept. They still matter, because a
//! standby accepts connections before it has replayed all its WAL.

use std::collections::VecDeque;

use postgres::server::log_line::LogLine;

/// Only the last lines are kept, because they name the cause of the failure.
const MAX_LINES: usize = 6;
const MAX_LINE_CHARS: usize = 300;
/// A `FATAL` error in one of these processes ends the whole server.
const VITAL_BACKENDS: [&str; 4] = ["postmaster", "startup", "checkpointer", "walwriter"];
/// The prefix of the postmaster's message about a failed startup process. After a signal, no other message exists.
const STARTUP_FAILED_MESSAGE: &str = "startup process (PID ";
/// The prefix of the message that a primary or standby logs when it begins to accept connections.
const READY_MESSAGE: &str = "database system is ready to accept";
/// The SQLSTATE of messages that are not errors.
const SUCCESS: &str = "00000";

#[derive(Debug, Default)]
pub(super) struct StartErrors {
    lines: VecDeque<String>,
    starting: bool,
    /// Whether an error has been logged that ends the server.
    has_failed: bool,
}

impl StartErrors {
    /// Call this before a postmaster starts.
    pub(super) fn begin(&mut self) {
        *self = Self { starting: true, ..Self::default() };
    }

    pub(super) fn observe(&mut self, line: &LogLine<'_>) {
        match line {
            LogLine::Message { backend, sqlstate, severity, text, .. } => {
                self.observe_message(backend, sqlstate, severity, text);
            }
            // Lines without our `log_line_prefix` come from the dynamic linker, or from PostgreSQL before it
            // has read its configuration.
            LogLine::Other(text) if self.starting => {
                self.keep(postgres::server::log_line::without_prefix(text));
            }
            LogLine::Other(_) | LogLine::Continuation(_) => {}
        }
    }

    pub(super) fn observe_message(&mut self, backend: &str, sqlstate: &str, severity: &str, text: &str) {
        if !VITAL_BACKENDS.contains(&backend) {
            return;
        }
        if text.starts_with(READY_MESSAGE) {
            self.starting = false;
            // A standby's replay may fail even before the postmaster logs this message.
            if !self.has_failed {
                self.lines.clear();
            }
        } else if matches!(severity, "FATAL" | "PANIC")
            || (!self.has_failed && text.starts_with(STARTUP_FAILED_MESSAGE))
        {
            self.has_failed = true;
            self.keep(text);
        } else if self.starting && sqlstate != SUCCESS && severity != "WARNING" {
            self.keep(text);
        }
    }

    pub(super) fn is_starting(&self) -> bool {
        self.starting
    }

    pub(super) fn text(&self) -> String {
        self.lines.iter().map(String::as_str).collect::<Vec<_>>().join("; ")
    }

    fn keep(&mut self, text: &str) {
        if text.is_empty() {
            return;
        }
        if self.lines.len() == MAX_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(text.chars().take(MAX_LINE_CHARS).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors_after(lines: &[&str]) -> String {
        let mut errors = StartErrors::default();
        errors.begin();
        for line in lines {
            errors.observe(&postgres::server::log_line::parse(line));
        }
        errors.text()
    }

    const MISSING: &str =
        r#"pg|1.000|7|2|postmaster|58P01|FATAL:  could not access file "not_there": No such file"#;
    const READY: &str =
        "pg|1.000|7|3|postmaster|00000|LOG:  database system is ready to accept read-only connections";
    const KILLED: &str =
        "pg|1.000|7|4|postmaster|00000|LOG:  startup process (PID 8) was terminated by signal 6: Aborted";

    #[test]
    fn a_server_that_does_not_start_says_why() {
        let started = "pg|1.000|7|1|postmaster|00000|LOG:  starting PostgreSQL 17";
        assert_eq!(errors_after(&[started, MISSING]), r#"could not access file "not_there": No such file"#);
        let early = "2026-01-01 00:00:00.000 UTC [7] FATAL:  data directory has wrong ownership";
        assert_eq!(errors_after(&[early]), "data directory has wrong ownership");
        let many: Vec<String> =
            (0..9).map(|n| format!("pg|1.000|7|{n}|startup|XX000|PANIC:  {n}{}", "x".repeat(999))).collect();
        let many = errors_after(&many.iter().map(String::as_str).collect::<Vec<_>>());
        assert!(many.starts_with('3') && many.len() < 2000, "{many}");
    }

    #[test]
    fn a_server_that_fails_after_it_has_accepted_connections_says_why() {
        let replay = "pg|1.000|8|1|startup|XX000|PANIC:  WAL contains references to invalid pages";
        // Replay goes on while the postmaster announces that it is ready, so either line may come first.
        for lines in [[READY, replay, KILLED], [replay, READY, KILLED]] {
            assert_eq!(errors_after(&lines), "WAL contains references to invalid pages");
        }
        let checkpoint = "pg|1.000|9|1|checkpointer|53100|PANIC:  could not write to file";
        assert_eq!(errors_after(&[checkpoint]), "could not write to file");
        assert_eq!(errors_after(&[READY, checkpoint]), "could not write to file");
    }

    #[test]
    fn a_startup_process_that_dies_silently_is_named() {
        assert_eq!(errors_after(&[KILLED]), "startup process (PID 8) was terminated by signal 6: Aborted");
    }

    #[test]
    fn errors_of_clients_and_those_that_a_server_survives_are_not_kept() {
        let survived = "pg|1.000|7|2|postmaster|XX000|LOG:  could not bind IPv6 address";
        assert_eq!(errors_after(&[survived, READY, survived, "printed by a library"]), "");
        for line in [
            "pg|1.000|9|1|client backend|23505|ERROR:  duplicate key value",
            "pg|1.000|9|1|client backend|XX000|PANIC:  raised by a function",
            "pg|1.000|9|1|walreceiver|08006|FATAL:  could not connect to the primary server",
            "pg|1.000|7|4|postmaster|00000|DETAIL:  Failed process was running: SELECT 'secret'",
        ] {
            assert_eq!(errors_after(&[line, READY, line]), "");
            assert_eq!(errors_after(&[line]), "");
        }
    }
}

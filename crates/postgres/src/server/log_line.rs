//! Parses what PostgreSQL logs to its standard error. In a pod, that ends when the logging collector starts.
//!
//! A user cannot forge a log line with the text of an SQL statement. No field of `log_line_prefix` is under
//! the user's control, and PostgreSQL indents every further line of a message with a tab.
//! `tests/servers/settings.rs` checks this against a real server.

/// `log_line_prefix`: `pg`, time, process id, the session's log line number, backend type and SQLSTATE.
pub const LINE_PREFIX: &str = "pg|%n|%p|%l|%b|%e|";

/// One line of the server's stderr.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogLine<'a> {
    /// The first line of a message.
    Message {
        /// Unix time in seconds, as PostgreSQL prints it: `1700000000.123`.
        time: &'a str,
        pid: u32,
        /// The backend type, such as `client backend` or `walreceiver`.
        backend: &'a str,
        /// `00000` if the message has no error or warning code.
        sqlstate: &'a str,
        /// `LOG`, `ERROR`, `FATAL`, `DETAIL`, `HINT`, `STATEMENT`, …
        severity: &'a str,
        text: &'a str,
    },
    /// Another line of the previous message.
    Continuation(&'a str),
    /// A line without [`LINE_PREFIX`]. It comes from a shell, from a library, or from a postmaster that has
    /// not read its settings yet.
    Other(&'a str),
}

/// Parses one line, which must not include the line break.
pub fn parse(line: &str) -> LogLine<'_> {
    if let Some(rest) = line.strip_prefix('\t') {
        return LogLine::Continuation(rest);
    }
    message(line).unwrap_or(LogLine::Other(line))
}

/// Returns the text after the severity, for any `log_line_prefix`.
pub fn without_prefix(line: &str) -> &str {
    ["LOG:  ", "FATAL:  ", "ERROR:  ", "PANIC:  ", "HINT:  ", "DETAIL:  "]
        .iter()
        .find_map(|level| line.split_once(level))
        .map_or(line, |(_, words)| words)
}

fn message(line: &str) -> Option<LogLine<'_>> {
    let mut fields = line.strip_prefix("pg|")?.splitn(6, '|');
    let time = fields.next()?;
    let pid = fields.next()?.parse().ok()?;
    let _line_number: u64 = fields.next()?.parse().ok()?;
    let backend = fields.next()?;
    let sqlstate = fields.next()?;
    let (severity, text) = fields.next()?.split_once(":  ")?;
    Some(LogLine::Message { time, pid, backend, sqlstate, severity, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_back() {
        let line = "pg|1700000000.123|42|7|client backend|57P01|FATAL:  terminating connection | due: to";
        let LogLine::Message { time, pid, backend, sqlstate, severity, text } = parse(line) else {
            panic!("no message")
        };
        assert_eq!((time, pid, backend), ("1700000000.123", 42, "client backend"));
        assert_eq!((sqlstate, severity, text), ("57P01", "FATAL", "terminating connection | due: to"));
        assert_eq!(parse("\tpg|1|2|3|x|y|LOG:  forged"), LogLine::Continuation("pg|1|2|3|x|y|LOG:  forged"));
        assert_eq!(parse("sh: not found"), LogLine::Other("sh: not found"));
    }
}

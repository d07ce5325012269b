//! Reads the log of a child process from a pipe, and turns each message into one JSON object.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;

use postgres::log_line::LogLine;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use serde_json::{Value, json};

use super::output::{Level, Output, timestamp};
use super::start_errors::StartErrors;

/// Longer lines are split into several.
const MAX_LINE: usize = 32 * 1024;
/// Limits the work of one loop iteration, so that a busy log cannot starve the supervisor.
const MAX_BYTES_PER_ITERATION: usize = 256 * 1024;
/// Leaves room for a burst of log lines. 1 MiB is the usual maximum for unprivileged processes.
const PIPE_SIZE: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogSource {
    /// Lines of JSON, which are forwarded unchanged.
    Agent,
    /// Lines with the prefix of [`postgres::log_line::LINE_PREFIX`].
    Postgres,
}

/// Both ends of the log pipe. The write end stays open for the next child process, so `read` never gets EOF.
#[derive(Debug)]
pub(super) struct ChildLog {
    source: LogSource,
    read: OwnedFd,
    write: OwnedFd,
    partial: Vec<u8>,
    message: Option<Value>,
    start_errors: StartErrors,
}

impl ChildLog {
    pub(super) fn new(source: LogSource) -> io::Result<Self> {
        let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
        rustix::io::ioctl_fionbio(&read, true)?;
        // The error is ignored, because a smaller pipe works, too.
        let _ = rustix::pipe::fcntl_setpipe_size(&write, PIPE_SIZE);
        Ok(Self {
            source,
            read,
            write,
            partial: Vec::new(),
            message: None,
            start_errors: StartErrors::default(),
        })
    }

    pub(super) fn stdio(&self) -> io::Result<Stdio> {
        Ok(self.write.try_clone()?.into())
    }

    /// Call this before a postmaster starts. Forwards waiting lines first, up to [`MAX_BYTES_PER_ITERATION`],
    /// so that the previous postmaster's lines do not count as start errors of the new one.
    pub(super) fn begin_start(&mut self, output: &mut Output) {
        self.forward(output);
        self.start_errors.begin();
    }

    /// The errors that the last postmaster logged. Empty if that postmaster ever accepted connections.
    pub(super) fn start_errors(&self) -> String {
        self.start_errors.text()
    }

    pub(super) fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) {
        fds.push(PollFd::new(&self.read, PollFlags::IN));
    }

    pub(super) fn forward(&mut self, output: &mut Output) {
        let mut chunk = [0; 16 * 1024];
        let mut total = 0;
        while total < MAX_BYTES_PER_ITERATION {
            match rustix::io::read(&self.read, &mut chunk) {
                Ok(0) => break,
                Ok(length) => {
                    total += length;
                    self.split_lines(chunk.get(..length).unwrap_or_default(), output);
                }
                Err(Errno::INTR) => {}
                Err(_) => break,
            }
        }
        // PostgreSQL writes all lines of a message at once. So the buffered message is complete if the last
        // read ended at a line break.
        if self.partial.is_empty() {
            self.end_message(output);
        }
    }

    fn split_lines(&mut self, bytes: &[u8], output: &mut Output) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial.extend_from_slice(piece);
            if self.partial.last() == Some(&b'\n') || self.partial.len() >= MAX_LINE {
                let line = std::mem::take(&mut self.partial);
                let line = String::from_utf8_lossy(&line);
                let line = line.trim_end_matches(['\n', '\r']);
                match self.source {
                    LogSource::Agent => agent_line(line, output),
                    LogSource::Postgres => self.postgres_line(line, output),
                }
            }
        }
    }

    fn postgres_line(&mut self, line: &str, output: &mut Output) {
        let parsed = postgres::log_line::parse(line);
        self.start_errors.observe(&parsed);
        if let LogLine::Continuation(more) = parsed
            && let Some(Value::String(text)) = self.message.as_mut().and_then(|m| m.get_mut("message"))
            && text.len() < MAX_LINE
        {
            text.push('\n');
            text.push_str(more);
            return;
        }
        self.end_message(output);
        self.message = Some(match parsed {
            LogLine::Message { time, pid, backend, sqlstate, severity, text } => json!({
                "timestamp": timestamp(parse_time(time).unwrap_or_else(jiff::Timestamp::now)),
                "level": level(severity).as_str(),
                "logger": "postgres",
                "severity": severity,
                "pid": pid,
                "backend": backend,
                "sqlstate": sqlstate,
                "message": text,
            }),
            LogLine::Continuation(text) | LogLine::Other(text) => json!({
                "timestamp": timestamp(jiff::Timestamp::now()),
                "level": Level::Info.as_str(),
                "logger": "postgres",
                "message": text,
            }),
        });
    }

    fn end_message(&mut self, output: &mut Output) {
        if let Some(message) = self.message.take() {
            output.line(message.to_string().as_bytes());
        }
    }
}

/// Wraps lines that are not JSON, such as a panic message, in JSON.
fn agent_line(line: &str, output: &mut Output) {
    if line.starts_with('{') {
        output.line(line.as_bytes());
    } else if !line.is_empty() {
        let wrapped = json!({
            "timestamp": timestamp(jiff::Timestamp::now()),
            "level": Level::Warn.as_str(),
            "logger": "agent",
            "message": line,
        });
        output.line(wrapped.to_string().as_bytes());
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
fn parse_time(text: &str) -> Option<jiff::Timestamp> {
    let (seconds, millis) = text.split_once('.')?;
    let (seconds, millis): (i64, i64) = (seconds.parse().ok()?, millis.parse().ok()?);
    jiff::Timestamp::from_millisecond(seconds.checked_mul(1000)?.checked_add(millis)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_time_is_read() {
        let at = parse_time("1700000000.123").unwrap();
        assert_eq!(timestamp(at), "2023-11-14T22:13:20.123000Z");
        assert_eq!(parse_time("soon"), None);
    }
}

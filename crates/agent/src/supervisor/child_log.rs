//! Reads the log of a child process from a pipe, and turns each message into one JSON object.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::process::Stdio;

use rustix::event::{PollFd, PollFlags};
use rustix::pipe::{PipeFlags, pipe_with};
use serde_json::json;

use super::collector::{Collector, PostgresRecord};
use super::log_pipe::{self, LineSplitter};
use super::output::{Level, Output, timestamp};
use super::start_errors::StartErrors;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogSource {
    /// Lines of JSON, which are forwarded unchanged.
    Agent,
    /// Lines with the prefix of [`postgres::server::log_line::LINE_PREFIX`], until the [`Collector`] takes over.
    Postgres,
}

/// Both ends of the log pipe. The write end stays open for the next child process, so `read` never gets EOF.
#[derive(Debug)]
pub(super) struct ChildLog {
    source: LogSource,
    read: OwnedFd,
    write: OwnedFd,
    lines: LineSplitter,
    message: Option<PostgresRecord>,
    collector: Option<Collector>,
    is_terse: bool,
    start_errors: StartErrors,
}

impl ChildLog {
    pub(super) fn new(source: LogSource) -> io::Result<Self> {
        let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
        rustix::io::ioctl_fionbio(&read, true)?;
        log_pipe::enlarge(&write);
        Ok(Self {
            source,
            read,
            write,
            lines: LineSplitter::default(),
            message: None,
            collector: None,
            is_terse: false,
            start_errors: StartErrors::default(),
        })
    }

    pub(super) fn stdio(&self) -> io::Result<Stdio> {
        Ok(self.write.try_clone()?.into())
    }

    /// Call this before a postmaster starts. Forwards waiting lines first, so that the previous postmaster's
    /// lines do not count as start errors of the new one.
    pub(super) fn begin_start(
        &mut self,
        log_directory: Option<&Path>,
        output: &mut Output,
    ) -> io::Result<()> {
        self.drain(output);
        self.start_errors.begin();
        let create = |directory: &Path| {
            std::fs::read_link(format!("/proc/self/fd/{}", self.write.as_raw_fd()))
                .and_then(|stderr| Collector::create(directory, stderr))
                .map_err(|error| {
                    io::Error::other(format!(
                        "cannot create the log's pipes in {}: {error}",
                        directory.display()
                    ))
                })
        };
        self.collector = log_directory.map(create).transpose()?;
        Ok(())
    }

    pub(super) fn collector(&self) -> Option<&Collector> {
        self.collector.as_ref()
    }

    pub(super) fn set_terse(&mut self, is_terse: bool) {
        self.is_terse = is_terse;
    }

    /// Whether start errors may arrive even after the postmaster has ended.
    pub(super) fn awaits_start_errors(&self) -> bool {
        self.collector.is_some() && self.start_errors.is_starting()
    }

    /// The errors that kept the last postmaster from starting, or that ended it.
    pub(super) fn start_errors(&self) -> String {
        self.start_errors.text()
    }

    pub(super) fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) {
        fds.push(PollFd::new(&self.read, PollFlags::IN));
        if let Some(collector) = &self.collector {
            collector.add_poll_fds(fds);
        }
    }

    /// Forwards everything that is in the pipes now.
    pub(super) fn drain(&mut self, output: &mut Output) {
        for _ in 0..log_pipe::READS_PER_FULL_PIPE {
            self.forward(output);
            output.write_ready();
        }
    }

    pub(super) fn forward(&mut self, output: &mut Output) {
        for line in self.lines.split(&log_pipe::read(&self.read)) {
            match self.source {
                LogSource::Agent => agent_line(&line, output),
                LogSource::Postgres => self.postgres_line(&line, output),
            }
        }
        // PostgreSQL writes all lines of a message at once. So the buffered message is complete if the last
        // read ended at a line break.
        if self.lines.is_between_lines() {
            self.end_message(output);
        }
        if let Some(collector) = &mut self.collector {
            collector.forward(self.is_terse, &mut self.start_errors, output);
        }
    }

    fn postgres_line(&mut self, line: &str, output: &mut Output) {
        let parsed = postgres::server::log_line::parse(line);
        self.start_errors.observe(&parsed);
        if !self.message.as_mut().is_some_and(|message| message.append(&parsed)) {
            self.end_message(output);
            self.message = Some(PostgresRecord::from_line(&parsed));
        }
    }

    fn end_message(&mut self, output: &mut Output) {
        if let Some(message) = self.message.take() {
            message.write(self.is_terse, output);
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

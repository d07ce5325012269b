//! Writes to the container's standard output without ever blocking. Only the supervisor writes there.
//!
//! The container runtime may stop reading the output. That must not block PostgreSQL, the agent's heartbeat
//! or the supervisor. So lines wait in a bounded backlog. Lines that do not fit are dropped and counted.

use std::collections::VecDeque;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;
use serde_json::{Value, json};

use crate::clock;

const MAX_BACKLOG_BYTES: usize = 1 << 20;
/// `PIPE_BUF`. Once `poll` reports a pipe as writable, a write of up to this size never blocks.
const CHUNK: usize = 4096;
/// How long an exiting supervisor waits for the container runtime to read the last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The level of a line, named as in the agent's own log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Debug,
    Info,
    Warn,
    Error,
}

impl Level {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Debug => "DEBUG",
            Self::Info => "INFO",
            Self::Warn => "WARN",
            Self::Error => "ERROR",
        }
    }
}

#[derive(Debug)]
pub(super) struct Output {
    to: OwnedFd,
    backlog: VecDeque<u8>,
    dropped: u64,
    /// How many of the dropped lines the log has reported.
    reported: u64,
}

impl Output {
    pub(super) fn to_stdout() -> io::Result<Self> {
        let stdout = io::stdout();
        // A pipe is reopened to get a non-blocking descriptor. Setting `O_NONBLOCK` on the inherited
        // descriptor would also affect the other processes that share it.
        let own = rustix::fs::fstat(&stdout)
            .ok()
            .filter(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo && !stdout.is_terminal())
            .and_then(|_| {
                let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
                rustix::fs::open("/proc/self/fd/1", flags, Mode::empty()).ok()
            });
        let to = match own {
            Some(own) => own,
            None => stdout.as_fd().try_clone_to_owned()?,
        };
        Ok(Self { to, backlog: VecDeque::new(), dropped: 0, reported: 0 })
    }

    /// Writes a line of the supervisor's own log.
    pub(super) fn log(&mut self, level: Level, message: &str, fields: Value) {
        let mut line = json!({
            "timestamp": timestamp(jiff::Timestamp::now()),
            "level": level.as_str(),
            "logger": "supervisor",
            "message": message,
        });
        if let (Some(line), Value::Object(fields)) = (line.as_object_mut(), fields) {
            line.extend(fields);
        }
        self.line(line.to_string().as_bytes());
    }

    /// Queues one line, given without its newline.
    pub(super) fn line(&mut self, line: &[u8]) {
        if self.backlog.len() + line.len() >= MAX_BACKLOG_BYTES {
            self.count_dropped_line();
            return;
        }
        self.backlog.extend(line);
        self.backlog.push_back(b'\n');
    }

    pub(super) fn count_dropped_line(&mut self) {
        self.dropped += 1;
    }

    pub(super) fn dropped_lines(&self) -> u64 {
        self.dropped
    }

    fn report_dropped_lines(&mut self) {
        if self.dropped > self.reported && self.backlog.len() < MAX_BACKLOG_BYTES / 2 {
            let lines = self.dropped - std::mem::replace(&mut self.reported, self.dropped);
            self.log(
                Level::Warn,
                "log lines were dropped, because nobody read them in time",
                json!({ "lines": lines }),
            );
        }
    }

    /// Adds the output to `fds`, so that `poll` wakes when there is a backlog and the output is writable.
    /// Even without a backlog, `poll` wakes if the reader has closed the pipe.
    pub(super) fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) {
        let room = if self.backlog.is_empty() { PollFlags::empty() } else { PollFlags::OUT };
        fds.push(PollFd::new(&self.to, room));
    }

    /// Whether the read end of the pipe has been closed. A slow or paused reader does not close it.
    pub(super) fn is_abandoned(&self) -> bool {
        let mut fds = [PollFd::new(&self.to, PollFlags::empty())];
        matches!(poll(&mut fds, Some(&Timespec::default())), Ok(1))
            && fds.iter().all(|fd| fd.revents().contains(PollFlags::ERR))
    }

    /// Writes as much of the backlog as is possible without blocking.
    pub(super) fn write_ready(&mut self) {
        self.report_dropped_lines();
        while !self.backlog.is_empty() {
            let mut fds = [PollFd::new(&self.to, PollFlags::OUT)];
            if !matches!(poll(&mut fds, Some(&Timespec::default())), Ok(1)) {
                return;
            }
            let front = self.backlog.as_slices().0;
            let chunk = front.get(..front.len().min(CHUNK)).unwrap_or(front);
            match rustix::io::write(&self.to, chunk) {
                Ok(written) => drop(self.backlog.drain(..written)),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return,
                // The output is unusable, for example because the reader has closed the pipe.
                Err(_) => {
                    self.backlog.clear();
                    return;
                }
            }
        }
    }

    pub(super) fn finish(&mut self) {
        let until = clock::now().after(FLUSH_TIMEOUT);
        loop {
            self.write_ready();
            if self.backlog.is_empty() || clock::now() >= until {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Formats a timestamp as the agent's log does.
pub(super) fn timestamp(at: jiff::Timestamp) -> String {
    format!("{at:.6}")
}

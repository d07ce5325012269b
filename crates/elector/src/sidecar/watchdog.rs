//! The watchdog, which kills a command and its descendants by a deadline, even if the sidecar hangs or dies.
//!
//! The sidecar starts the watchdog by running its own binary with `__ward` as the first argument, and writes
//! the deadline to the watchdog's standard input. A leader's command may run only while the sidecar holds the
//! Lease, so each renewal extends its deadline. The command of `--exec-on-follow` has a fixed timeout.
//!
//! The watchdog is a subreaper: it adopts the command's orphans, so no process can escape by starting a new
//! session. It kills all descendants at the deadline, or when its standard input is closed (tested in
//! `tests/sidecar/run.rs`).

use std::{
    ffi::OsString,
    io::{self, Read},
    os::{
        fd::{AsFd, BorrowedFd},
        unix::process::{CommandExt, ExitStatusExt},
    },
    process::{Child, Command, ExitCode, ExitStatus, Stdio},
    time::Duration,
};

use ha::Instant;
use kubernetes::clock::boottime;
use process_tree::{ProcessStat, ProcessTree};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{
        Pid, PidfdFlags, Signal, WaitOptions, kill_process, pidfd_open, set_child_subreaper,
        set_parent_process_death_signal, waitpid,
    },
};

/// The first argument that makes this binary run as a watchdog: `__ward GRACE_MS COMMAND…`.
pub(super) const WATCHDOG: &str = "__ward";
/// The first argument that makes this binary call `execute_command`: `__exec COMMAND…`.
pub(super) const EXEC: &str = "__exec";
/// How often the watchdog checks whether killed processes have ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// The exit code that shells use for a command that cannot be started.
const NOT_STARTED: u8 = 127;

/// A message from the sidecar to its watchdog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchdogMessage {
    /// All processes must have ended by this time.
    Until(Instant),
    /// Send SIGTERM to the command now, and SIGKILL at this time. Later messages cannot delay the SIGKILL.
    End(Instant),
}

impl std::fmt::Display for WatchdogMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Until(at) => writeln!(f, "until {}", at.0),
            Self::End(at) => writeln!(f, "end {}", at.0),
        }
    }
}

fn parse_message(line: &str) -> Option<WatchdogMessage> {
    let (kind, at) = line.trim().split_once(' ')?;
    let at = Instant(at.parse().ok()?);
    match kind {
        "until" => Some(WatchdogMessage::Until(at)),
        "end" => Some(WatchdogMessage::End(at)),
        _ => None,
    }
}

/// Replaces this process with the command, and asks the kernel to kill the command when the watchdog ends.
/// Returns `None` if `arguments` is empty.
pub(super) fn execute_command(arguments: &[OsString]) -> Option<ExitCode> {
    let (program, rest) = arguments.split_first()?;
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        eprintln!("cannot make the command end with its watchdog: {error}");
    }
    let error = Command::new(program).args(rest).exec();
    eprintln!("cannot start {}: {error}", program.display());
    Some(ExitCode::from(NOT_STARTED))
}

/// Runs the command under this watchdog, and returns its exit code. `None` if `arguments` is empty.
pub(super) fn run_watchdog(arguments: &[OsString]) -> Option<ExitCode> {
    let (grace, command) = arguments.split_first()?;
    let grace =
        grace.to_str().and_then(|grace| grace.parse().ok()).map_or(Duration::ZERO, Duration::from_millis);
    let ended = set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(io::Error::from)
        .and_then(|()| Command::new("/proc/self/exe").arg(EXEC).args(command).stdin(Stdio::null()).spawn())
        .and_then(|child| supervise_command(child, grace));
    Some(match ended {
        Ok(status) => exit_code(status),
        Err(error) => {
            eprintln!("the watchdog of a command failed: {error}");
            kill_descendants(None);
            ExitCode::FAILURE
        }
    })
}

fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

/// Waits until the command exits. Kills it at the deadline, or when the sidecar has ended.
fn supervise_command(mut child: Child, grace: Duration) -> io::Result<ExitStatus> {
    let pid = Pid::from_child(&child);
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    let mut input = io::stdin().lock();
    let mut received = Vec::new();
    let mut until: Option<Instant> = None;
    let mut terminated = false;
    let mut kill_at: Option<Instant> = None;
    loop {
        if let Some(status) = child.try_wait()? {
            kill_descendants(None);
            return Ok(status);
        }
        reap_orphans(Some(&child));
        let now = boottime();
        let deadline = until.into_iter().chain(kill_at).min();
        if deadline.is_some_and(|deadline| now >= deadline) {
            kill_descendants(Some(&mut child));
            return child.wait();
        }
        // SIGTERM comes `grace` before the deadline, so that the command has time to exit cleanly.
        let terminate_at = until.map(|until| until.before(grace));
        if !terminated && (kill_at.is_some() || terminate_at.is_some_and(|at| now >= at)) {
            terminated = true;
            // Ignore an error, because the command may have just ended.
            let _ = kill_process(pid, Signal::TERM);
        }
        let next = if terminated { deadline } else { terminate_at };
        if !wait_for_input(input.as_fd(), pidfd.as_fd(), next.map(|next| next.since(now)))? {
            continue;
        }
        let mut bytes = [0; 256];
        let count = input.read(&mut bytes)?;
        if count == 0 {
            // The sidecar has ended, so the Lease is no longer renewed.
            kill_descendants(Some(&mut child));
            return child.wait();
        }
        received.extend(bytes.iter().take(count));
        while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = received.drain(..=end).collect();
            match std::str::from_utf8(&line).ok().and_then(parse_message) {
                Some(WatchdogMessage::Until(at)) => until = Some(at),
                Some(WatchdogMessage::End(at)) => kill_at = Some(kill_at.map_or(at, |known| known.min(at))),
                None => return Err(io::Error::other("received an invalid message from the sidecar")),
            }
        }
    }
}

/// Returns true if `input` is readable. Returns false if the command has exited, or on a timeout or signal.
fn wait_for_input(
    input: BorrowedFd<'_>,
    command: BorrowedFd<'_>,
    timeout: Option<Duration>,
) -> io::Result<bool> {
    let mut fds =
        [PollFd::from_borrowed_fd(input, PollFlags::IN), PollFd::from_borrowed_fd(command, PollFlags::IN)];
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    match poll(&mut fds, timeout.as_ref()) {
        Ok(_) => {}
        Err(rustix::io::Errno::INTR) => return Ok(false),
        Err(error) => return Err(error.into()),
    }
    let [input, command] = fds;
    Ok(command.revents().is_empty() && !input.revents().is_empty())
}

/// Kills descendants until none is left. One pass is not enough, because a process may fork in the meantime.
fn kill_descendants(mut child: Option<&mut Child>) {
    loop {
        let alive = reap_orphans(child.as_deref());
        for pid in &alive {
            let _ = kill_process(*pid, Signal::KILL);
        }
        if let Some(child) = child.as_mut() {
            // Reap the child, so that it is not a zombie. `Child` keeps its status.
            let _ = child.try_wait();
        }
        if alive.is_empty() {
            return;
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Reaps the ended processes that the watchdog has adopted, and returns the descendants that still run.
/// Skips `child`, because `Child` must collect that exit status itself.
fn reap_orphans(child: Option<&Child>) -> Vec<Pid> {
    let mut alive = Vec::new();
    for (pid, process) in list_descendants() {
        let Some(pid) = Pid::from_raw(pid) else { continue };
        if !process.ended {
            alive.push(pid);
        } else if process.parent == own_pid() && child.map(Pid::from_child) != Some(pid) {
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }
    alive
}

fn own_pid() -> i32 {
    i32::try_from(std::process::id()).unwrap_or(i32::MAX)
}

fn list_descendants() -> Vec<(i32, ProcessStat)> {
    ProcessTree::scan().unwrap_or_default().descendants(own_pid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_parsed() {
        for message in [WatchdogMessage::Until(Instant(5)), WatchdogMessage::End(Instant(u64::MAX))] {
            assert_eq!(parse_message(&message.to_string()), Some(message));
        }
        for invalid in ["until", "until x", "go 5"] {
            assert_eq!(parse_message(invalid), None);
        }
    }

    #[test]
    fn grandchildren_are_listed_as_descendants() {
        let mut child = Command::new("sh").args(["-c", "sleep 60 & wait"]).spawn().unwrap();
        let parent = i32::try_from(child.id()).unwrap();
        while !list_descendants().iter().any(|(_, process)| process.parent == parent) {
            std::thread::sleep(CHECK_INTERVAL);
        }
        assert!(list_descendants().iter().any(|(pid, _)| *pid == parent));
        // Kill only this test's processes, because other tests of this binary may have children, too.
        for (pid, process) in list_descendants() {
            if process.parent == parent {
                kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
            }
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

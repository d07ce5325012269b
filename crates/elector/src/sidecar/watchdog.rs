//! A process that ends a command with all its descendants before a deadline, even if the sidecar is frozen or dead.
//!
//! The sidecar starts its own program again with `__ward` as the first argument, sends the deadline to its standard
//! input, and extends it with each renewal. The watchdog is the subreaper of everything that the command starts, so
//! that no process can escape by a session of its own. No descendant survives the deadline or the end of the input
//! (`tests/sidecar/run.rs`).

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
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
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{
        Pid, PidfdFlags, Signal, WaitOptions, kill_process, pidfd_open, set_child_subreaper,
        set_parent_process_death_signal, waitpid,
    },
};

/// The first argument that makes this program a watchdog: `__ward GRACE_MS COMMAND…`.
pub(super) const WATCHDOG: &str = "__ward";
/// The first argument that makes this program execute the command, which then ends together with the watchdog.
pub(super) const EXEC: &str = "__exec";
/// Time between two checks whether killed processes have ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// The exit code that shells use for a command that cannot be started.
const NOT_STARTED: u8 = 127;

/// A message of the sidecar to its watchdog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchdogMessage {
    /// All processes must have ended by then.
    Until(Instant),
    /// Send the command SIGTERM now, and kill it at that time.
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

/// Replaces this process by the command, which the kernel kills if the watchdog ends. `None` if there is no command.
pub(super) fn execute_command(arguments: &[OsString]) -> Option<ExitCode> {
    let (program, rest) = arguments.split_first()?;
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        eprintln!("cannot make the command end with its watchdog: {error}");
    }
    let error = Command::new(program).args(rest).exec();
    eprintln!("cannot start {}: {error}", program.display());
    Some(ExitCode::from(NOT_STARTED))
}

/// Runs the command under this watchdog, and returns its exit code. `None` if there is no command.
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

/// Waits until the command ends, or ends it.
fn supervise_command(mut child: Child, grace: Duration) -> io::Result<ExitStatus> {
    let pid =
        i32::try_from(child.id()).ok().and_then(Pid::from_raw).ok_or_else(|| io::Error::other("no pid"))?;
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
        let now = boottime();
        let last = match (until, kill_at) {
            (Some(until), Some(kill)) => Some(until.min(kill)),
            (until, kill) => until.or(kill),
        };
        if last.is_some_and(|last| now >= last) {
            kill_descendants(Some(&mut child));
            return child.wait();
        }
        // If the Lease is not renewed, the command gets SIGTERM early enough to end by itself.
        let terminate_at = until.map(|until| Instant(until.0.saturating_sub(nanos(grace))));
        if !terminated && (kill_at.is_some() || terminate_at.is_some_and(|at| now >= at)) {
            terminated = true;
            // The command may have ended meanwhile.
            let _ = kill_process(pid, Signal::TERM);
        }
        let next = if terminated { last } else { terminate_at };
        match wait_for_input(input_fd(&input), pidfd.as_fd(), next.map(|next| next.since(now)))? {
            WakeUp::Input => {
                let mut bytes = [0; 256];
                let count = input.read(&mut bytes)?;
                if count == 0 {
                    // The sidecar has ended, so nobody renews the Lease any more.
                    kill_descendants(Some(&mut child));
                    return child.wait();
                }
                received.extend(bytes.iter().take(count));
                while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
                    let line: Vec<u8> = received.drain(..=end).collect();
                    match std::str::from_utf8(&line).ok().and_then(parse_message) {
                        Some(WatchdogMessage::Until(at)) => until = Some(at),
                        Some(WatchdogMessage::End(at)) => kill_at = Some(at),
                        None => return Err(io::Error::other("received an invalid message from the sidecar")),
                    }
                }
            }
            WakeUp::Command | WakeUp::Time => {}
        }
    }
}

fn input_fd<'a>(input: &'a io::StdinLock<'_>) -> BorrowedFd<'a> {
    input.as_fd()
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

enum WakeUp {
    Input,
    Command,
    Time,
}

fn wait_for_input(
    input: BorrowedFd<'_>,
    command: BorrowedFd<'_>,
    time: Option<Duration>,
) -> io::Result<WakeUp> {
    let mut fds =
        [PollFd::from_borrowed_fd(input, PollFlags::IN), PollFd::from_borrowed_fd(command, PollFlags::IN)];
    let limit = time.and_then(|time| Timespec::try_from(time).ok());
    match poll(&mut fds, limit.as_ref()) {
        Ok(_) => {}
        Err(rustix::io::Errno::INTR) => return Ok(WakeUp::Time),
        Err(error) => return Err(error.into()),
    }
    let [input, command] = fds;
    Ok(if !command.revents().is_empty() {
        WakeUp::Command
    } else if !input.revents().is_empty() {
        WakeUp::Input
    } else {
        WakeUp::Time
    })
}

/// Kills all descendants. Repeats that until there are none, because some may have forked meanwhile.
fn kill_descendants(mut child: Option<&mut Child>) {
    loop {
        let mut alive = false;
        for (pid, process) in list_descendants() {
            if process.ended && process.parent == own_pid() {
                let ours = child.as_ref().is_some_and(|child| i64::from(child.id()) == i64::from(pid));
                if !ours && let Some(pid) = Pid::from_raw(pid) {
                    // Reap an orphan that this process has adopted.
                    let _ = waitpid(Some(pid), WaitOptions::NOHANG);
                }
            }
            if !process.ended {
                alive = true;
                if let Some(pid) = Pid::from_raw(pid) {
                    let _ = kill_process(pid, Signal::KILL);
                }
            }
        }
        if let Some(child) = child.as_mut() {
            // Reap the child, so that it is not a zombie. `Child` keeps its status.
            let _ = child.try_wait();
        }
        if !alive {
            return;
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

fn own_pid() -> i32 {
    i32::try_from(std::process::id()).unwrap_or(i32::MAX)
}

#[derive(Debug, Clone, Copy)]
struct Process {
    parent: i32,
    ended: bool,
}

fn list_descendants() -> Vec<(i32, Process)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all: BTreeMap<i32, Process> = entries
        .filter_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
            // The name in parentheses may contain anything, even parentheses.
            let (_, fields) = stat.rsplit_once(") ")?;
            let mut fields = fields.split(' ');
            let ended = matches!(fields.next()?, "Z" | "X" | "x");
            Some((pid, Process { parent: fields.next()?.parse().ok()?, ended }))
        })
        .collect();
    let descends = |pid: i32| {
        let mut at = pid;
        // Limit the steps, because parents that changed during the listing could form a cycle.
        for _ in 0..=all.len() {
            match all.get(&at) {
                Some(process) if process.parent == own_pid() => return true,
                Some(process) if process.parent > 0 => at = process.parent,
                _ => return false,
            }
        }
        false
    };
    all.iter().filter(|(pid, _)| descends(**pid)).map(|(pid, process)| (*pid, *process)).collect()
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
    fn a_child_of_a_child_descends_from_here() {
        let mut child = Command::new("sh").args(["-c", "sleep 60 & wait"]).spawn().unwrap();
        let grandchild = || {
            let all = list_descendants();
            let parent = i32::try_from(child.id()).unwrap();
            all.iter().any(|(_, process)| process.parent == parent)
        };
        while !grandchild() {
            std::thread::sleep(CHECK_INTERVAL);
        }
        let pids: Vec<i32> = list_descendants().into_iter().map(|(pid, _)| pid).collect();
        assert!(pids.contains(&i32::try_from(child.id()).unwrap()));
        // Kill only this test's processes, because other tests of this binary may have children, too.
        let parent = i32::try_from(child.id()).unwrap();
        for (pid, process) in list_descendants() {
            if process.parent == parent {
                kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
            }
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

//! The processes of PostgreSQL: started and killed on demand.
//!
//! When a postmaster ends, its backends keep running until they notice. So the supervisor kills them all, and
//! PostgreSQL counts as gone only when no process is left (P7).

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use ha::Instant;
use postgres::environment::server_environment;
use rustix::process::{Pid, Signal, kill_process};

use super::child_log::ChildLog;
use super::processes::{self, ProcessOrigin, Processes, Roots, ServerMark};
use crate::clock;
use crate::control::{PostmasterSignal, StartCommand};

/// Interval between two searches for processes to kill.
const LOOK_AGAIN: Duration = Duration::from_millis(5);
/// Consecutive searches that must find nothing, because one search can miss a process that forks meanwhile.
const CLEAN_LOOKS: u32 = 2;

/// The state of all processes of PostgreSQL.
#[derive(Debug)]
pub(super) enum PostgresProcesses {
    /// None.
    Gone,
    /// A postmaster, and what it started.
    Running {
        /// The postmaster.
        pid: i32,
    },
    /// All are being killed.
    Ending(PendingKill),
}

/// The state while all processes are being killed.
#[derive(Debug)]
pub(super) struct PendingKill {
    /// The postmaster until it is reaped.
    postmaster: Option<i32>,
    /// Also kill the agent and its tools.
    with_agent: bool,
    since: Instant,
    look_at: Instant,
    clean: u32,
    killed: usize,
}

/// What a search for processes to kill has found.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum KillStatus {
    /// Nothing was due.
    NotDue,
    /// Some are left.
    Left(usize),
    /// Nothing is left.
    AllGone {
        /// How long it took.
        took: Duration,
        /// Signals sent.
        killed: usize,
    },
}

impl PostgresProcesses {
    pub(super) fn is_gone(&self) -> bool {
        matches!(self, Self::Gone)
    }

    /// The postmaster, as long as it was not reaped.
    pub(super) fn pid(&self) -> Option<i32> {
        match self {
            Self::Gone => None,
            Self::Running { pid } => Some(*pid),
            Self::Ending(ending) => ending.postmaster,
        }
    }

    /// Whether the agent is being killed, too. A newly started agent would then be killed as well.
    pub(super) fn ends_agent(&self) -> bool {
        matches!(self, Self::Ending(ending) if ending.with_agent)
    }

    /// When the next search is due.
    pub(super) fn due(&self) -> Option<Instant> {
        match self {
            Self::Ending(ending) => Some(ending.look_at),
            _ => None,
        }
    }

    /// Starts a postmaster.
    pub(super) fn start(&mut self, command: &StartCommand, log: &ChildLog) -> io::Result<u32> {
        let child = Command::new(&command.program)
            .args(&command.args)
            .env_clear()
            .envs(server_environment(std::env::vars_os(), &command.program))
            .current_dir(&command.cwd)
            .stdin(Stdio::null())
            .stdout(log.stdio()?)
            .stderr(log.stdio()?)
            .process_group(0)
            .spawn()?;
        let pid = child.id();
        *self = Self::Running { pid: pid.cast_signed() };
        Ok(pid)
    }

    /// Begins to kill all processes; `with_agent`: also the agent and its tools. Repeated calls can only add the
    /// agent.
    pub(super) fn kill_all(&mut self, with_agent: bool) {
        let now = clock::now();
        match self {
            Self::Ending(ending) => {
                if with_agent && !ending.with_agent {
                    ending.with_agent = true;
                    ending.look_at = now;
                    ending.clean = 0;
                }
            }
            Self::Gone | Self::Running { .. } => {
                let postmaster = self.pid();
                *self = Self::Ending(PendingKill {
                    postmaster,
                    with_agent,
                    since: now,
                    look_at: now,
                    clean: 0,
                    killed: 0,
                });
            }
        }
    }

    /// To be called when the postmaster was reaped: kills the processes that it has left.
    pub(super) fn postmaster_ended(&mut self) {
        self.kill_all(false);
        if let Self::Ending(ending) = self {
            ending.postmaster = None;
        }
    }

    /// Searches and kills, if it is due.
    pub(super) fn continue_kill(
        &mut self,
        supervisor: i32,
        agent: Option<i32>,
        mark: Option<ServerMark>,
    ) -> io::Result<KillStatus> {
        let Self::Ending(ending) = self else { return Ok(KillStatus::NotDue) };
        let now = clock::now();
        if now < ending.look_at {
            return Ok(KillStatus::NotDue);
        }
        ending.look_at = now.after(LOOK_AGAIN);
        let roots = Roots { supervisor, agent, postmaster: ending.postmaster };
        let mut origins = vec![ProcessOrigin::Postmaster, ProcessOrigin::Orphan];
        if ending.with_agent {
            origins.push(ProcessOrigin::Agent);
        }
        let all = Processes::list()?;
        let targets = all.select(roots, mark, &origins);
        let unclear = all.select(roots, None, &[ProcessOrigin::Unclear]).len();
        ending.killed += kill_each(&targets)?;
        let left = targets.len() + unclear + usize::from(ending.postmaster.is_some());
        if left > 0 {
            ending.clean = 0;
            return Ok(KillStatus::Left(left));
        }
        ending.clean += 1;
        if ending.clean < CLEAN_LOOKS {
            return Ok(KillStatus::NotDue);
        }
        let (took, killed) = (now.since(ending.since), ending.killed);
        *self = Self::Gone;
        Ok(KillStatus::AllGone { took, killed })
    }

    /// Signals the postmaster alone.
    pub(super) fn signal(&self, signal: PostmasterSignal) -> io::Result<()> {
        let Self::Running { pid } = self else { return Ok(()) };
        let Some(pid) = Pid::from_raw(*pid) else { return Ok(()) };
        let signal = match signal {
            PostmasterSignal::Reload => Signal::HUP,
            PostmasterSignal::Fast => Signal::INT,
        };
        // The postmaster is an unreaped child of this process, so its PID cannot have been reused.
        Ok(kill_process(pid, signal)?)
    }
}

/// Kills the processes that a dead agent has left (a clone or rewind half done), but none of a running postmaster.
/// Returns whether there were any.
pub(super) fn sweep_orphans(supervisor: i32, postmaster: Option<i32>) -> io::Result<bool> {
    let roots = Roots { supervisor, agent: None, postmaster };
    let orphans = Processes::list()?.select(roots, None, &[ProcessOrigin::Orphan]);
    kill_each(&orphans)?;
    Ok(!orphans.is_empty())
}

fn kill_each(targets: &[(i32, processes::ProcessStat)]) -> io::Result<usize> {
    let mut failed = None;
    for (pid, process) in targets {
        if let Err(error) = processes::kill(*pid, *process) {
            failed = Some(error);
        }
    }
    failed.map_or(Ok(targets.len()), |error| Err(error.into()))
}

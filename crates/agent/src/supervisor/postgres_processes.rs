//! Starts PostgreSQL and kills all its processes on request.
//!
//! When a postmaster exits, its backends keep running until they notice the exit. So the supervisor kills
//! them all. PostgreSQL counts as gone only when no process is left (P7).

mod death_pipe;

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use ha::Instant;
use postgres::command::environment::server_environment;
use postgres::failover::outgoing_gate::OutgoingGate;
use rustix::process::{Pid, Signal, kill_process};

use self::death_pipe::DeathPipe;
use super::child_log::ChildLog;
use super::collector::Collector;
use super::processes::{self, ProcessOrigin, ProcessTable, RootPids, ServerMark};
use crate::clock;
use crate::supervisor::control::{PostmasterCommand, PostmasterSignal};

const SCAN_INTERVAL: Duration = Duration::from_millis(5);
/// PostgreSQL counts as gone after this many consecutive scans of `/proc` have found none of its processes.
/// A single scan can miss a process that is forked during the scan.
const REQUIRED_EMPTY_SCANS: u32 = 2;
/// How long a kill spares the logging collector, which serves no client and holds the last messages. It ends by
/// itself as soon as all other processes have.
const COLLECTOR_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) enum PostgresProcesses {
    Gone,
    Running { pid: i32, death_pipe: DeathPipe },
    Ending(PendingKill),
}

#[derive(Debug)]
pub(super) struct PendingKill {
    /// The postmaster's PID, until it is reaped.
    postmaster: Option<i32>,
    /// Also kill the agent and the programs that it has started.
    with_agent: bool,
    since: Instant,
    scan_at: Instant,
    empty_scans: u32,
    killed: usize,
    _death_pipe: DeathPipe,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum KillStatus {
    NotDue,
    /// This many processes are still alive.
    Left(usize),
    AllGone {
        took: Duration,
        /// The number of signals sent.
        killed: usize,
    },
}

impl PostgresProcesses {
    pub(super) fn is_gone(&self) -> bool {
        matches!(self, Self::Gone)
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::Running { .. })
    }

    /// The postmaster's PID, until it is reaped.
    pub(super) fn pid(&self) -> Option<i32> {
        match self {
            Self::Gone => None,
            Self::Running { pid, .. } => Some(*pid),
            Self::Ending(ending) => ending.postmaster,
        }
    }

    /// Whether a kill that includes the agent is in progress. An agent started now would be killed too.
    pub(super) fn ends_agent(&self) -> bool {
        matches!(self, Self::Ending(ending) if ending.with_agent)
    }

    pub(super) fn spares_collector(&self) -> bool {
        matches!(self, Self::Ending(ending) if clock::now().since(ending.since) < COLLECTOR_GRACE)
    }

    pub(super) fn due(&self) -> Option<Instant> {
        match self {
            Self::Ending(ending) => Some(ending.scan_at),
            _ => None,
        }
    }

    pub(super) fn start(&mut self, command: &PostmasterCommand, log: &ChildLog) -> io::Result<u32> {
        let mut environment = server_environment(std::env::vars_os(), &command.program);
        if let Some(directory) = command.outgoing_gate.clone() {
            OutgoingGate { directory }.add_to_environment(&mut environment);
        }
        let child = Command::new(&command.program)
            .args(&command.args)
            .args(log.collector().into_iter().flat_map(Collector::postmaster_arguments))
            .env_clear()
            .envs(environment)
            .current_dir(&command.cwd)
            .stdin(Stdio::null())
            .stdout(log.stdio()?)
            .stderr(log.stdio()?)
            .process_group(0)
            .spawn()?;
        let pid = child.id();
        *self = Self::Running { pid: pid.cast_signed(), death_pipe: DeathPipe::default() };
        Ok(pid)
    }

    pub(super) fn hold_death_pipe(&mut self) {
        if let Self::Running { pid, death_pipe } = self {
            death_pipe.try_to_hold(*pid);
        }
    }

    /// Begins to kill all PostgreSQL processes. If a kill is in progress, this can only add the agent to it.
    pub(super) fn kill_all(&mut self, with_agent: bool) {
        let now = clock::now();
        match self {
            Self::Ending(ending) => {
                if with_agent && !ending.with_agent {
                    ending.with_agent = true;
                    ending.scan_at = now;
                    ending.empty_scans = 0;
                }
            }
            Self::Gone | Self::Running { .. } => {
                let postmaster = self.pid();
                let death_pipe = match self {
                    Self::Running { death_pipe, .. } => std::mem::take(death_pipe),
                    _ => DeathPipe::default(),
                };
                *self = Self::Ending(PendingKill {
                    postmaster,
                    with_agent,
                    since: now,
                    scan_at: now,
                    empty_scans: 0,
                    killed: 0,
                    _death_pipe: death_pipe,
                });
            }
        }
    }

    /// Call this after the postmaster was reaped. Begins to kill its remaining children.
    pub(super) fn postmaster_ended(&mut self) {
        self.kill_all(false);
        if let Self::Ending(ending) = self {
            ending.postmaster = None;
        }
    }

    /// If a scan is due, searches `/proc` for the remaining processes and kills them.
    pub(super) fn continue_kill(
        &mut self,
        supervisor: i32,
        agent: Option<i32>,
        mark: Option<ServerMark>,
        collector: Option<&Collector>,
    ) -> io::Result<KillStatus> {
        let collector = collector.filter(|_| self.spares_collector());
        let Self::Ending(ending) = self else { return Ok(KillStatus::NotDue) };
        let now = clock::now();
        if now < ending.scan_at {
            return Ok(KillStatus::NotDue);
        }
        ending.scan_at = now.after(SCAN_INTERVAL);
        let roots = RootPids { supervisor, agent, postmaster: ending.postmaster };
        let mut origins = vec![ProcessOrigin::Postmaster, ProcessOrigin::Orphan];
        if ending.with_agent {
            origins.push(ProcessOrigin::Agent);
        }
        let all = ProcessTable::list()?;
        let targets = all.select(roots, mark, &origins);
        let unclear = all.select(roots, None, &[ProcessOrigin::Unclear]).len();
        let (spared, doomed): (Vec<_>, Vec<_>) = targets.iter().copied().partition(|(pid, _)| {
            Some(*pid) != ending.postmaster && collector.is_some_and(|collector| collector.is_process(*pid))
        });
        ending.killed += kill_each(&doomed)?;
        for pid in spared.iter().filter_map(|(pid, _)| Pid::from_raw(*pid)) {
            // A stopped collector would use up its grace. If this fails, it is killed afterwards.
            let _ = kill_process(pid, Signal::CONT);
        }
        let unreadable = usize::from(all.0.unreadable.is_some());
        let left = targets.len() + unclear + unreadable + usize::from(ending.postmaster.is_some());
        if left > 0 {
            ending.empty_scans = 0;
            return Ok(KillStatus::Left(left));
        }
        ending.empty_scans += 1;
        if ending.empty_scans < REQUIRED_EMPTY_SCANS {
            return Ok(KillStatus::NotDue);
        }
        let (took, killed) = (now.since(ending.since), ending.killed);
        *self = Self::Gone;
        Ok(KillStatus::AllGone { took, killed })
    }

    /// Signals only the postmaster, not its children.
    pub(super) fn signal(&self, signal: PostmasterSignal) -> io::Result<()> {
        let Self::Running { pid, .. } = self else { return Ok(()) };
        let Some(pid) = Pid::from_raw(*pid) else { return Ok(()) };
        let signal = match signal {
            PostmasterSignal::Reload => Signal::HUP,
            PostmasterSignal::Fast => Signal::INT,
        };
        // The postmaster is an unreaped child of this process, so its PID cannot have been reused.
        Ok(kill_process(pid, signal)?)
    }
}

/// Kills the child processes of a dead agent, such as an unfinished clone or rewind. Returns whether there
/// were any. Spares a running postmaster and its children.
pub(super) fn sweep_orphans(supervisor: i32, postmaster: Option<i32>) -> io::Result<bool> {
    let roots = RootPids { supervisor, agent: None, postmaster };
    let orphans = ProcessTable::list()?.select(roots, None, &[ProcessOrigin::Orphan]);
    kill_each(&orphans)?;
    Ok(!orphans.is_empty())
}

/// Kills the postmaster and its descendants. The agent calls this in place of a supervisor that hangs.
pub(crate) fn kill_from_agent(postmaster: i32) -> io::Result<usize> {
    let supervisor = std::os::unix::process::parent_id().cast_signed();
    let all = ProcessTable::list()?;
    // The supervisor may have reaped the postmaster, and its PID may be in use again.
    if all.0.parent_of(postmaster) != Some(supervisor) {
        return Ok(0);
    }
    let roots = RootPids { supervisor, agent: None, postmaster: Some(postmaster) };
    kill_each(&all.select(roots, None, &[ProcessOrigin::Postmaster]))
}

fn kill_each(targets: &[(i32, process_tree::ProcessStat)]) -> io::Result<usize> {
    let mut failed = None;
    for (pid, process) in targets {
        if let Err(error) = processes::kill(*pid, *process) {
            failed = Some(error);
        }
    }
    failed.map_or(Ok(targets.len()), |error| Err(error.into()))
}

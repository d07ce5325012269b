//! Lists the processes in this container and finds those that belong to PostgreSQL.
//!
//! Each backend calls `setsid`, so no process group or session contains all PostgreSQL processes. This module
//! identifies them by their ancestors instead. A process that was started from outside (`kubectl exec`)
//! belongs to PostgreSQL if it runs PostgreSQL's binary in PostgreSQL's working directory.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use process_tree::{ProcessStat, ProcessTree};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

/// All processes that the supervisor can see.
#[derive(Debug)]
pub(super) struct ProcessTable(pub(super) ProcessTree);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProcessOrigin {
    /// The agent or a descendant.
    Agent,
    /// The postmaster or a descendant.
    Postmaster,
    /// An orphan of the agent or the postmaster, which the supervisor has inherited.
    Orphan,
    /// Started from outside, such as by `kubectl exec`.
    Outside,
    /// The chain of parents is broken, because an ancestor exited while `/proc` was being read.
    Unclear,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct RootPids {
    pub(super) supervisor: i32,
    pub(super) agent: Option<i32>,
    pub(super) postmaster: Option<i32>,
}

/// PostgreSQL's binary and working directory, each as device and inode. A process that was started from
/// outside belongs to PostgreSQL if its binary *and* its working directory match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ServerMark {
    program: (u64, u64),
    directory: (u64, u64),
}

impl ServerMark {
    pub(super) fn of(program: &Path, directory: &Path) -> io::Result<Self> {
        Ok(Self { program: identity(program)?, directory: identity(directory)? })
    }

    fn matches(self, pid: i32) -> bool {
        let proc = Path::new("/proc").join(pid.to_string());
        identity(&proc.join("exe")).is_ok_and(|program| program == self.program)
            && identity(&proc.join("cwd")).is_ok_and(|directory| directory == self.directory)
    }
}

/// Takes what the kernel knows, because a network file system that hangs would block the supervisor.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
    if let Ok(cached) = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO) {
        return Ok((makedev(cached.stx_dev_major, cached.stx_dev_minor), cached.stx_ino));
    }
    let metadata = fs::metadata(path)?;
    Ok((metadata.dev(), metadata.ino()))
}

impl ProcessTable {
    /// Reads `/proc`. Processes that end meanwhile are left out.
    pub(super) fn list() -> io::Result<Self> {
        ProcessTree::scan().map(Self)
    }

    fn origin(&self, pid: i32, roots: RootPids) -> ProcessOrigin {
        for at in self.0.lineage(pid) {
            if Some(at) == roots.agent {
                return ProcessOrigin::Agent;
            }
            if Some(at) == roots.postmaster {
                return ProcessOrigin::Postmaster;
            }
            if at == roots.supervisor {
                return ProcessOrigin::Orphan;
            }
            if at == 0 {
                return ProcessOrigin::Outside;
            }
        }
        ProcessOrigin::Unclear
    }

    /// Returns the live processes whose origin is in `origins`. Also returns the `Outside` processes that
    /// match `mark`. Never returns the supervisor.
    pub(super) fn select(
        &self,
        roots: RootPids,
        mark: Option<ServerMark>,
        origins: &[ProcessOrigin],
    ) -> Vec<(i32, ProcessStat)> {
        let mut chosen: Vec<_> = self
            .0
            .processes
            .iter()
            .filter(|(pid, process)| **pid != roots.supervisor && !process.ended)
            .filter(|(pid, _)| match self.origin(**pid, roots) {
                ProcessOrigin::Outside => mark.is_some_and(|mark| mark.matches(**pid)),
                origin => origins.contains(&origin),
            })
            .map(|(pid, process)| (*pid, *process))
            .collect();
        // The caller kills in this order. The postmaster and the agent come first, so that they cannot start
        // new processes meanwhile.
        chosen.sort_by_key(|(pid, _)| Some(*pid) != roots.postmaster && Some(*pid) != roots.agent);
        chosen
    }
}

/// Sends SIGKILL, unless the process has ended. Uses a pidfd, so that the signal cannot hit a new process
/// with the same PID. If pidfds are unavailable, it falls back to a plain `kill`, which has that risk.
pub(super) fn kill(pid: i32, process: ProcessStat) -> Result<(), Errno> {
    let Some(number) = Pid::from_raw(pid) else { return Ok(()) };
    let killed = match pidfd_open(number, PidfdFlags::empty()) {
        Ok(pidfd) => {
            if !ProcessStat::read(pid).is_ok_and(|now| now.started == process.started) {
                return Ok(());
            }
            pidfd_send_signal(pidfd, Signal::KILL)
        }
        Err(Errno::NOSYS | Errno::PERM) => kill_process(number, Signal::KILL),
        Err(error) => Err(error),
    };
    match killed {
        Err(Errno::SRCH) => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(parent: i32) -> ProcessStat {
        ProcessStat { parent, ..ProcessStat::default() }
    }

    #[test]
    fn this_process_is_listed_as_it_is() {
        let all = ProcessTable::list().unwrap();
        let me = i32::try_from(std::process::id()).unwrap();
        let parent = i32::try_from(std::os::unix::process::parent_id()).unwrap();
        assert_eq!(all.0.parent_of(me), Some(parent));
    }

    /// Orphans and all descendants of the postmaster belong to PostgreSQL, even after `setsid`. The agent's
    /// children, processes started from outside and the supervisor do not belong to it (§5).
    #[test]
    fn processes_are_selected_by_their_ancestors() {
        let tree = [
            (1, 0), // supervisor
            (2, 1), // agent
            (3, 2), // its tool
            (4, 1), // postmaster
            (5, 4), // backend
            (6, 5), // archive command
            (7, 1), // orphan
            (8, 7), // its child
            (9, 0), // kubectl exec
            (10, 99),
        ];
        let processes = tree.into_iter().map(|(pid, parent)| (pid, process(parent))).collect();
        let all = ProcessTable(ProcessTree { processes, unreadable: None });
        let roots = RootPids { supervisor: 1, agent: Some(2), postmaster: Some(4) };
        let pids = |origins: &[ProcessOrigin]| -> Vec<i32> {
            all.select(roots, None, origins).into_iter().map(|(pid, _)| pid).collect()
        };
        assert_eq!(pids(&[ProcessOrigin::Postmaster, ProcessOrigin::Orphan]), [4, 5, 6, 7, 8]);
        assert_eq!(pids(&[ProcessOrigin::Agent]), [2, 3]);
        assert_eq!(pids(&[ProcessOrigin::Unclear]), [10]);
        assert_eq!(
            pids(&[ProcessOrigin::Agent, ProcessOrigin::Orphan, ProcessOrigin::Postmaster]),
            [2, 4, 3, 5, 6, 7, 8]
        );
    }
}

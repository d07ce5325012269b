//! Starts the rig's background programs. Identifies processes by PID and start time, since PIDs are reused.
//!
//! No process is ever killed by name. A process belongs to the rig if its identity was recorded in a file at
//! its start, or if it is in one of the rig's network namespaces or control groups.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use process_tree::ProcessStat;
use rustix::process::{Pid, PidfdFlags, Signal};
use serde::{Deserialize, Serialize};

use super::cgroup;
use super::layout::{RigLayout, host_cgroup, instance};
use crate::command::describe;
use crate::files::{self, write};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ProcessIdentity {
    /// The PID in the root PID namespace.
    pub(crate) pid: i32,
    /// The start time in clock ticks after boot.
    start: u64,
}

impl ProcessIdentity {
    /// Identifies the process that has this PID now. Returns `None` if there is none, or only a zombie.
    pub(crate) fn of(pid: i32) -> Option<Self> {
        let stat = ProcessStat::read(pid).ok()?;
        (!stat.ended).then_some(Self { pid, start: stat.started })
    }

    pub(crate) fn alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Whether its ports and files are free. The first thread can be a zombie while others still hold them.
    pub(super) fn has_ended(self) -> bool {
        !self.alive() && fs::read_dir(format!("/proc/{}/task", self.pid)).map_or(0, Iterator::count) <= 1
    }

    /// Sends a signal. The pidfd is opened before the identity is checked, so a reused PID is never signaled.
    pub(crate) fn signal(self, signal: Signal) {
        let Some(pid) = Pid::from_raw(self.pid) else { return };
        if let Ok(descriptor) = rustix::process::pidfd_open(pid, PidfdFlags::empty())
            && self.alive()
        {
            // Ignore errors: the process may have just exited.
            let _ = rustix::process::pidfd_send_signal(&descriptor, signal);
        }
    }

    pub(crate) fn children(self) -> Vec<Self> {
        let path = format!("/proc/{0}/task/{0}/children", self.pid);
        let text = fs::read_to_string(path).unwrap_or_default();
        text.split_whitespace().filter_map(|pid| Self::of(pid.parse().ok()?)).collect()
    }
}

/// All processes in the network namespace with this inode.
pub(crate) fn in_netns(inode: u64) -> Vec<ProcessIdentity> {
    files::names("/proc", "")
        .iter()
        .filter_map(|name| name.parse::<i32>().ok())
        .filter(|pid| {
            fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|namespace| namespace.ino() == inode)
        })
        .filter_map(ProcessIdentity::of)
        .collect()
}

/// A program of the rig that runs in the background.
pub(crate) struct Service<'a> {
    /// The name by which `rig` commands refer to the program. Its log file has this name too.
    pub(crate) name: &'a str,
    /// `None` runs the program in the host's network namespace.
    pub(crate) netns: Option<&'a str>,
    pub(crate) command: Vec<String>,
}

impl Service<'_> {
    pub(crate) fn ensure(&self, layout: &RigLayout) -> Result<()> {
        if running(layout, self.name).is_some() {
            return Ok(());
        }
        fs_err::create_dir_all(layout.path("log"))?;
        // `setsid` and `nsenter` both exec the next program, so the PID stays the same.
        let mut command = Command::new("setsid");
        if let Some(netns) = self.netns {
            command.args(["nsenter", &format!("--net=/run/netns/{netns}"), "--"]);
        }
        command
            .args(&self.command)
            // A proxy or any other setting of the user's shell must not leak into the rig.
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", "/root")
            .env("MATRIARCH_CACHE", layout.cache().root())
            .env("MATRIARCH_RIG", instance())
            .current_dir("/");
        let pid = spawn_with_log(&mut command, &layout.log(self.name))?;
        let identity = ProcessIdentity::of(pid).with_context(|| format!("{} ended at once", self.name))?;
        let path = layout.path(&format!("process/{}.json", self.name));
        write(path, serde_json::to_vec(&identity).context("recording a process")?)?;
        cgroup::join(&host_cgroup(), pid)
    }
}

/// Starts a program whose output is appended to `log`, and returns its PID.
pub(crate) fn spawn_with_log(command: &mut Command, log: &Path) -> Result<i32> {
    let file = OpenOptions::new().create(true).append(true).open(log);
    let file = file.with_context(|| format!("opening {}", log.display()))?;
    command.stdin(Stdio::null()).stderr(file.try_clone().context("copying a descriptor")?).stdout(file);
    let child = command.spawn().with_context(|| format!("starting {}", describe(command)))?;
    i32::try_from(child.id()).context("a PID out of range")
}

/// The identity of a recorded program, if it is still running.
pub(crate) fn running(layout: &RigLayout, name: &str) -> Option<ProcessIdentity> {
    recorded(layout, name).filter(|identity| identity.alive())
}

/// The recorded identity of a program, running or not.
pub(crate) fn recorded(layout: &RigLayout, name: &str) -> Option<ProcessIdentity> {
    let bytes = fs::read(layout.path(&format!("process/{name}.json"))).ok()?;
    serde_json::from_slice(&bytes).ok()
}

pub(crate) fn all_recorded(layout: &RigLayout) -> Vec<ProcessIdentity> {
    let names = files::names(layout.path("process"), ".json");
    names.iter().filter_map(|name| recorded(layout, name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_not_another_with_the_same_number() {
        let own = i32::try_from(std::process::id()).unwrap();
        let identity = ProcessIdentity::of(own).unwrap();
        assert!(identity.alive());
        assert!(!ProcessIdentity { pid: own, start: identity.start + 1 }.alive());
    }

    #[test]
    fn a_dead_child_is_dead_before_it_is_waited_for() {
        let mut child = Command::new("true").spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        while ProcessIdentity::of(pid).is_some() {
            std::thread::yield_now();
        }
        child.wait().unwrap();
    }
}

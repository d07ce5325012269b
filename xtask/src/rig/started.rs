//! Starts a rig for the duration of one command, and takes it down when the command ends.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::{checkout, command};

fn rig(name: Option<&str>, action: &'static str) -> Result<Command> {
    let mut command = checkout::xtask(["rig", action])?;
    if let Some(name) = name {
        command.env("MATRIARCH_RIG", name);
    }
    Ok(command)
}

/// A rig that this command started and must not leave behind.
///
/// If this process is interrupted or killed, a child shell (`caretaker`) takes the rig down.
pub(crate) struct StartedRig {
    caretaker: Child,
    /// `None` for the default rig.
    name: Option<&'static str>,
}

impl StartedRig {
    /// Starts the rig `name`, or the default rig. If that rig is already running and healthy, returns `None`
    /// and leaves the rig up when this command ends.
    pub(crate) fn unless_running(name: Option<&'static str>, arguments: &[&str]) -> Result<Option<Self>> {
        if command::succeeds(&mut rig(name, "status")?)? {
            return Ok(None);
        }
        let exe = checkout::own_program()?;
        let parent = std::process::id().to_string();
        let mut caretaker = Command::new("sh");
        caretaker
            .args(["-c", "tail --pid=\"$1\" -f /dev/null; exec \"$2\" rig down", "caretaker", &parent])
            .arg(exe)
            .current_dir(checkout::root())
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        if let Some(name) = name {
            caretaker.env("MATRIARCH_RIG", name);
        }
        let caretaker = caretaker.spawn().context("starting the rig's caretaker")?;
        let started = Self { caretaker, name };
        let status = rig(name, "up")?.args(arguments).status().context("starting the rig")?;
        ensure!(status.success(), "the rig did not start");
        Ok(Some(started))
    }

    /// Leaves the rig running when this command ends.
    pub(crate) fn keep(mut self) {
        self.kill_caretaker();
        std::mem::forget(self);
    }

    fn kill_caretaker(&mut self) {
        // Kill the whole process group, because the caretaker shell runs `tail` as a child.
        let _ = kill_process_group(Pid::from_child(&self.caretaker), Signal::KILL);
        let _ = self.caretaker.wait();
    }
}

impl Drop for StartedRig {
    fn drop(&mut self) {
        if let Ok(mut down) = rig(self.name, "down")
            && let Err(error) = down.status()
        {
            eprintln!("error: taking the rig down: {error}");
        }
        self.kill_caretaker();
    }
}

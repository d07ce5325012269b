//! Builds what the later layers need, with the processor time that the earlier ones leave.
//!
//! The builds run in a control group of the lowest weight. `nice` would not protect PostgreSQL: each backend calls
//! `setsid`, and a kernel with autogroups shares the processor equally between sessions.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum as _;
use rustix::process::{Pid, Signal, kill_process};

use super::layers::Layer;
use super::selection::Scope;
use crate::cache::Cache;
use crate::golang::{self, RigPrograms, default_kubernetes};
use crate::rig::RigParts;
use crate::{checkout, command, images, servers};

/// Dropping this ends the builds.
pub(super) struct BackgroundBuilds {
    child: Child,
    group: PathBuf,
}

impl BackgroundBuilds {
    pub(super) fn start(scope: Scope) -> Result<Self> {
        let root = Path::new("/sys/fs/cgroup");
        let (tree, weight, lowest) = if root.join("cgroup.controllers").exists() {
            fs::write(root.join("cgroup.subtree_control"), "+cpu").context("enabling the cpu controller")?;
            (root.to_owned(), "cpu.weight", "1")
        } else {
            (root.join("cpu"), "cpu.shares", "2")
        };
        let group = tree.join(format!("xtask-builds-{}", std::process::id()));
        fs::create_dir_all(&group)
            .and_then(|()| fs::write(group.join(weight), lowest))
            .with_context(|| format!("creating {}", group.display()))?;
        // Since Linux 5.15, any other process that wakes up then gets the processor at once.
        let _ = fs::write(group.join("cpu.idle"), "1");
        let scope = scope.to_possible_value().context("a scope has no name")?;
        let child =
            checkout::xtask(["build-ahead"])?.arg(&group).arg(scope.get_name()).stdin(Stdio::null()).spawn();
        Ok(Self { child: child.context("starting the builds")?, group })
    }

    /// Ignores errors of the builds: the layer that needs a program builds it again and reports them.
    pub(super) fn wait(mut self) -> Result<()> {
        self.child.wait().map(drop).context("waiting for the builds")
    }
}

impl Drop for BackgroundBuilds {
    fn drop(&mut self) {
        let ended =
            command::wait_until(Duration::from_secs(60), Duration::from_millis(500), "builds go on", || {
                let members = fs::read_to_string(self.group.join("cgroup.procs"))?;
                for pid in members.lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
                    let _ = kill_process(pid, Signal::TERM);
                }
                Ok(self.child.try_wait()?.is_some() && fs::remove_dir(&self.group).is_ok())
            });
        if let Err(error) = ended {
            eprintln!("error: removing {}: {error:#}", self.group.display());
        }
    }
}

/// Joins `group`, and builds in the order in which the layers need the results.
pub(crate) fn build_ahead(group: &Path, scope: Scope) -> Result<ExitCode> {
    fs::write(group.join("cgroup.procs"), "0").context("joining the control group")?;
    let cache = Cache::open()?;
    // A download that gets no processor time may time out, which must not hold up the other builds.
    if scope.has_layer(Layer::Postgres) {
        let _ = servers::ensure(|major| major == images::DEFAULT_MAJOR);
        let _ = images::pgbackrest::ensure(&cache, images::Architecture::HOST);
        let _ = golang::s3_server(&cache);
        let _ = RigPrograms::without_nodes(&cache, default_kubernetes());
    }
    if scope.has_layer(Layer::E2e) {
        // Each of these leaves a processor idle at times.
        std::thread::scope(|threads| {
            threads.spawn(|| drop(RigParts::build(&cache, default_kubernetes(), 1)));
            drop(images::programs(images::RIG_PROFILE, &[]));
        });
    }
    Ok(ExitCode::SUCCESS)
}

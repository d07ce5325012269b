//! Takes a snapshot of etcd, and starts the control plane from it.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::layout::RigLayout;
use super::{control, node, process};
use crate::{cache, command};

const SNAPSHOT: &str = "etcd-saved";
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, clap::Subcommand)]
pub(super) enum EtcdAction {
    /// Take a snapshot, in place of an earlier one.
    Save,
    /// Start Kubernetes' own programs again from the snapshot. Pods keep running, and volumes stay as they are.
    Restore {
        /// Use `--bump-revision` and `--mark-compacted`, so that resource versions do not go back.
        #[arg(long)]
        bump: bool,
    },
}

pub(super) fn run(layout: &RigLayout, action: EtcdAction) -> Result<()> {
    match action {
        EtcdAction::Save => save(layout),
        EtcdAction::Restore { bump } => restore(layout, bump),
    }
}

fn save(layout: &RigLayout) -> Result<()> {
    let etcd = process::running(layout, "etcd").context("etcd does not run")?;
    etcd.signal(Signal::STOP);
    let copied = copy(layout, "etcd", SNAPSHOT);
    etcd.signal(Signal::CONT);
    copied
}

fn restore(layout: &RigLayout, bump: bool) -> Result<()> {
    let setup = layout.running()?;
    ensure!(layout.path(SNAPSHOT).exists(), "there is no snapshot; take one with `rig etcd save`");
    let restored = layout.path("etcd-restored");
    if bump {
        cache::remove(&restored)?;
        let mut restore =
            command::command(setup.programs.etcd.with_file_name("etcdutl"), ["snapshot", "restore"]);
        restore.args(["--skip-hash-check", "--bump-revision=1000000000", "--mark-compacted", "--data-dir"]);
        command::output(restore.arg(&restored).arg(layout.path(SNAPSHOT).join("member/snap/db")))?;
    } else {
        copy(layout, SNAPSHOT, "etcd-restored")?;
    }
    for name in control::components(&setup).iter().rev().filter(|name| **name != "relay") {
        let Some(component) = process::running(layout, name) else { continue };
        component.signal(Signal::KILL);
        let failure = format!("{name} does not die");
        command::wait_until(KILL_TIMEOUT, Duration::from_millis(20), &failure, || Ok(component.has_ended()))?;
    }
    cache::remove(&layout.path("etcd"))?;
    fs::rename(restored, layout.path("etcd")).context("replacing etcd's data")?;
    control::ensure(layout, &setup)?;
    for node in setup.nodes() {
        node::restart_api_clients(layout, node);
    }
    Ok(())
}

fn copy(layout: &RigLayout, from: &str, to: &str) -> Result<()> {
    cache::remove(&layout.path(to))?;
    command::output(command::command("cp", ["-a"]).args([layout.path(from), layout.path(to)])).map(drop)
}

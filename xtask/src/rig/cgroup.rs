//! The rig's control groups: one for its own programs, and one for the pods of each node.
//!
//! With these groups, `rig down` finds the rig's processes, and a test can freeze the pods of a node. If the
//! nodes shared one group, their kubelets would kill each other's pods as orphans.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::layout::{EVERY_RIG, cgroup_prefix};
use super::process::ProcessIdentity;
use crate::files;

enum CgroupMounts {
    /// cgroup v1: one tree per controller, and possibly a v2 tree without controllers.
    V1(Vec<PathBuf>, Option<PathBuf>),
    /// cgroup v2: one tree for all controllers.
    V2(PathBuf),
}

fn mounted() -> CgroupMounts {
    let table = fs::read_to_string("/proc/mounts").unwrap_or_default();
    let mut many = Vec::new();
    let mut one = None;
    for line in table.lines() {
        let mut words = line.split_whitespace().skip(1);
        match (words.next(), words.next()) {
            (Some(path), Some("cgroup")) => many.push(PathBuf::from(path)),
            (Some(path), Some("cgroup2")) => one = Some(PathBuf::from(path)),
            _ => {}
        }
    }
    match (many.is_empty(), one) {
        (true, Some(path)) => CgroupMounts::V2(path),
        (_, one) => CgroupMounts::V1(many, one),
    }
}

/// Returns the mount points of the cgroup trees (hierarchies) that have controllers.
fn trees() -> Vec<PathBuf> {
    match mounted() {
        CgroupMounts::V1(trees, _) => trees,
        CgroupMounts::V2(tree) => vec![tree],
    }
}

/// Returns [`trees`] plus the v2 tree that has no controllers, because runc creates groups there too.
fn every_tree() -> Vec<PathBuf> {
    match mounted() {
        CgroupMounts::V1(trees, one) => trees.into_iter().chain(one).collect(),
        CgroupMounts::V2(tree) => vec![tree],
    }
}

pub(crate) fn create(name: &str) -> Result<()> {
    for tree in trees() {
        let group = tree.join(name);
        fs_err::create_dir_all(&group)?;
        // A new cpuset group accepts no process until it has CPUs and memory nodes.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if let Ok(all) = fs::read(tree.join(file))
                && tree.ends_with("cpuset")
            {
                fs_err::write(group.join(file), all)?;
            }
        }
    }
    if let CgroupMounts::V2(tree) = mounted() {
        let available = fs::read_to_string(tree.join("cgroup.controllers")).unwrap_or_default();
        for controller in available.split_whitespace() {
            // If the host does not delegate a controller, pods run without it.
            let _ = fs::write(tree.join("cgroup.subtree_control"), format!("+{controller}"));
        }
    }
    Ok(())
}

pub(crate) fn join(name: &str, pid: i32) -> Result<()> {
    for tree in trees() {
        let path = tree.join(name).join("cgroup.procs");
        match fs::write(&path, pid.to_string()) {
            Ok(()) => {}
            // The process has exited. The code that waits for it to become ready gives a better error.
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error()) => {}
            Err(error) => return Err(error).with_context(|| format!("writing {}", path.display())),
        }
    }
    Ok(())
}

/// Returns the processes in and below the group `name`, or in all groups of this rig if `name` is
/// [`cgroup_prefix`].
pub(crate) fn processes(name: &str) -> Vec<ProcessIdentity> {
    let mut found = Vec::new();
    for group in groups(name) {
        let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        // A process outside our PID namespace is listed with PID 0. It cannot belong to the rig.
        let pids = text.split_whitespace().filter_map(|pid| pid.parse::<i32>().ok()).filter(|pid| *pid > 0);
        found.extend(pids.filter_map(ProcessIdentity::of));
    }
    found.sort();
    found.dedup();
    found
}

pub(crate) fn freeze(name: &str, frozen: bool) -> Result<()> {
    let (path, word) = match mounted() {
        CgroupMounts::V1(trees, _) => {
            let tree =
                trees.into_iter().find(|tree| tree.ends_with("freezer")).context("no freezer is mounted")?;
            (tree.join(name).join("freezer.state"), if frozen { "FROZEN" } else { "THAWED" })
        }
        CgroupMounts::V2(tree) => (tree.join(name).join("cgroup.freeze"), if frozen { "1" } else { "0" }),
    };
    Ok(fs_err::write(&path, word)?)
}

/// Thaws the group `name` and all groups below it, or all groups of this rig if `name` is [`cgroup_prefix`].
/// Call this before killing processes, because a frozen process cannot be killed in cgroup v1.
pub(crate) fn thaw_all(name: &str) {
    for group in groups(name) {
        let _ = fs::write(group.join("freezer.state"), "THAWED");
        let _ = fs::write(group.join("cgroup.freeze"), "0");
    }
}

/// Limits the writes to a device in the group `name`, and in each group below it, since cgroup v1 inherits no limit.
pub(super) fn limit_writes(name: &str, device: u64, bytes_per_second: Option<u64>) -> Result<()> {
    let (file, limit) = match (mounted(), bytes_per_second) {
        (CgroupMounts::V1(..), rate) => ("blkio.throttle.write_bps_device", rate.unwrap_or(0).to_string()),
        (CgroupMounts::V2(_), Some(rate)) => ("io.max", format!("wbps={rate}")),
        (CgroupMounts::V2(_), None) => ("io.max", "wbps=max".to_owned()),
    };
    let line = format!("{}:{} {limit}", rustix::fs::major(device), rustix::fs::minor(device));
    let accepting = groups(name).iter().filter(|group| fs::write(group.join(file), &line).is_ok()).count();
    ensure!(accepting > 0, "no control group of {name} accepts {line:?} in {file}");
    Ok(())
}

pub(crate) fn frozen(name: &str) -> bool {
    trees().iter().any(|tree| {
        let read = |file| fs::read_to_string(tree.join(name).join(file)).unwrap_or_default();
        matches!(read("freezer.self_freezing").trim(), "1") || matches!(read("cgroup.freeze").trim(), "1")
    })
}

/// Removes the group `name` and its subgroups, or all groups of this rig if `name` is [`cgroup_prefix`].
/// Returns the groups that remain because they are still in use.
pub(crate) fn remove(name: &str) -> Vec<PathBuf> {
    groups(name).into_iter().filter(|group| fs::remove_dir(group).is_err() && group.exists()).collect()
}

/// Whether any rig on this machine, this one included, has a control group.
pub(crate) fn of_any_rig() -> bool {
    every_tree().iter().flat_map(|tree| files::names(tree, "")).any(|name| name.starts_with(EVERY_RIG))
}

/// Returns the group `name` and its subgroups in every tree, children before their parent. If `name` is
/// [`cgroup_prefix`], returns all groups of this rig.
fn groups(name: &str) -> Vec<PathBuf> {
    debug_assert!(name.starts_with(&cgroup_prefix()), "only our own control groups are ever touched");
    let all = name == cgroup_prefix();
    let wanted = |found: &str| found == name || (all && found.starts_with(name));
    let mut found = Vec::new();
    for tree in every_tree() {
        for root in files::names(&tree, "").iter().filter(|root| wanted(root)) {
            walk(tree.join(root), &mut found);
        }
    }
    found
}

/// Adds a directory tree to `found`, children before their parent.
fn walk(directory: PathBuf, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(&directory).into_iter().flatten().filter_map(Result::ok) {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            walk(entry.path(), found);
        }
    }
    found.push(directory);
}

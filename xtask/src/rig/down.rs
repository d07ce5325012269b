//! Removes the rig: first its processes, then namespaces, control groups, mounts and files. A process is
//! found by the identity saved at its start, by its control group or by its network namespace, never by name.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::mount::UnmountFlags;
use rustix::process::Signal;

use super::layout::{RigLayout, cgroup_prefix};
use super::process::{ProcessIdentity, all_recorded, in_netns};
use super::{cgroup, net, volume};
use crate::cache::remove;
use crate::command::wait_until;

/// How long killed processes and the kernel's own clean-up may take.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for another command that starts or stops the rig.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Takes the lock that a command holds while it starts or stops the rig.
pub(crate) fn lock(layout: &RigLayout) -> Result<File> {
    let path = layout.lock();
    fs_err::create_dir_all(layout.home())?;
    let file = File::create(&path).with_context(|| format!("opening {}", path.display()))?;
    if file.try_lock().is_err() {
        eprintln!("… waiting for another command that starts or ends the rig");
        let failure = format!("another command has held {} for an hour", path.display());
        wait_until(LOCK_TIMEOUT, Duration::from_millis(100), &failure, || Ok(file.try_lock().is_ok()))?;
    }
    Ok(file)
}

pub(crate) fn run(layout: &RigLayout) -> Result<()> {
    let _lock = lock(layout)?;
    clear(layout)?;
    eprintln!("✓ the rig is down");
    Ok(())
}

/// Removes the rig. The caller must hold the lock that [`lock`] returns.
pub(crate) fn clear(layout: &RigLayout) -> Result<()> {
    volume::heal_all(layout);
    let started = Instant::now();
    loop {
        // List the processes again in each round, because a process may have forked before it was killed.
        let processes = rig_processes(layout);
        cgroup::thaw_all(&cgroup_prefix());
        for process in &processes {
            process.signal(Signal::KILL);
        }
        if processes.is_empty() {
            break;
        }
        ensure!(started.elapsed() < CLEANUP_TIMEOUT, "these processes do not die: {processes:?}");
        thread::sleep(Duration::from_millis(50));
    }
    for netns in net::ours() {
        net::delete(&netns)?;
    }
    // Retry, because the kernel needs a moment to notice that a control group is empty.
    loop {
        let left = cgroup::remove(&cgroup_prefix());
        if left.is_empty() {
            break;
        }
        ensure!(started.elapsed() < CLEANUP_TIMEOUT, "these control groups are still in use: {left:?}");
        thread::sleep(Duration::from_millis(50));
    }
    unmount(&layout.state())?;
    keep_logs(layout);
    remove(&layout.kubeconfig())?;
    remove(&layout.state())?;
    // Remove the host's /var/lib/kubelet only if no other rig runs. Every node has its own mount namespace,
    // in which it mounts a directory of its own on this path. Suppose that we removed the host's directory
    // while another rig runs. Then the kernel would detach that mount in each node of the other rig.
    if !cgroup::of_any_rig() {
        let _ = fs::remove_dir("/var/lib/kubelet");
    }
    Ok(())
}

fn keep_logs(layout: &RigLayout) {
    let (now, last) = (layout.path("log"), layout.home().join("last-log"));
    if now.exists() && remove(&last).is_ok() {
        let _ = fs::rename(now, last);
    }
}

fn rig_processes(layout: &RigLayout) -> BTreeSet<ProcessIdentity> {
    let own = std::process::id();
    let mut found: BTreeSet<ProcessIdentity> =
        all_recorded(layout).into_iter().filter(|it| it.alive()).collect();
    found.extend(cgroup::processes(&cgroup_prefix()));
    for netns in net::ours() {
        if let Ok(namespace) = fs::metadata(Path::new("/run/netns").join(netns)) {
            found.extend(in_netns(namespace.ino()));
        }
    }
    found.retain(|identity| u32::try_from(identity.pid) != Ok(own));
    found
}

fn unmount(below: &Path) -> Result<()> {
    let table = fs_err::read_to_string("/proc/self/mountinfo")?;
    let mut points: Vec<PathBuf> = table
        .lines()
        .filter_map(|line| line.split_whitespace().nth(4))
        .map(PathBuf::from)
        .filter(|point| point.starts_with(below))
        .collect();
    points.sort_by_key(|point| std::cmp::Reverse(point.components().count()));
    for point in points {
        rustix::mount::unmount(&point, UnmountFlags::DETACH)
            .with_context(|| format!("unmounting {}", point.display()))?;
    }
    Ok(())
}

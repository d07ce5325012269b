//! A disk of limited speed for a benchmark: a loop device whose writes a control group throttles.
//!
//! Like a cloud volume or a disk with a large cache, it accepts writes faster than it stores them. Its content
//! is in memory, so that the machine's own disk plays no part, and disappears with the mount namespace.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::command;

/// Asks for a slow disk. The value is its size in megabytes, a space, and its rate in megabytes per second.
pub(crate) const VARIABLE: &str = "MATRIARCH_SLOW_DISK";
/// Where the disk is mounted, relative to the root file system.
pub(super) const MOUNT_POINT: &str = "mnt";

const CGROUP_V1: &str = "/sys/fs/cgroup/blkio";
const CGROUP_V2: &str = "/sys/fs/cgroup";

fn is_cgroup_v1() -> bool {
    Path::new(CGROUP_V1).exists()
}

fn group() -> PathBuf {
    Path::new(if is_cgroup_v1() { CGROUP_V1 } else { CGROUP_V2 }).join("slow-disk-of-matriarch")
}

/// Mounts the disk below `root`, and limits this process and its later children. `wanted` is [`VARIABLE`].
pub(super) fn mount(root: &Path, wanted: &str) -> Result<()> {
    let numbers =
        wanted.split_once(' ').and_then(|(size, rate)| Some((size.parse().ok()?, rate.parse().ok()?)));
    let (size, rate): (u64, u64) = numbers.with_context(|| format!("{VARIABLE} is not two numbers"))?;
    let image = tempfile::NamedTempFile::new_in(root.join("tmp")).context("creating the disk's file")?;
    File::set_len(image.as_file(), size << 20).context("sizing the disk's file")?;
    let place = root.join(MOUNT_POINT);
    command::output(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_itable_init=0"]).arg(image.path()))?;
    command::output(Command::new("mount").args(["-o", "loop"]).arg(image.path()).arg(&place))?;
    fs::set_permissions(&place, fs::Permissions::from_mode(0o1777)).context("opening the disk to all")?;

    let device = fs::metadata(&place).context("finding the disk's device")?.dev();
    let (device, bytes) =
        (format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device)), rate << 20);
    let (file, limit) = if is_cgroup_v1() {
        ("blkio.throttle.write_bps_device", format!("{device} {bytes}"))
    } else {
        ("io.max", format!("{device} wbps={bytes}"))
    };
    let group = group();
    fs_err::create_dir_all(&group)?;
    fs_err::write(group.join(file), limit)?;
    fs::write(group.join("cgroup.procs"), "0").with_context(|| format!("joining {}", group.display()))
}

/// Call this after the program has ended. A group that remains is empty, and the next run reuses it.
pub(crate) fn remove_group() {
    let _ = fs::remove_dir(group());
}

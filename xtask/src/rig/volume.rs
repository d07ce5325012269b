//! Hurts volumes of the storage class `sized`. Each is an image file with XFS, which its node mounts.
//!
//! On any other directory, freezing or shutting down would hit the machine's own disk. So these work only on a
//! descriptor that [`RigVolume::open`] has checked.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{Mode, OFlags, ResolveFlags};

use super::layout::{MAX_NODES, RigLayout, RigNode, VOLUMES_IN_NODE};
use super::{cgroup, node};
use crate::files::{self, write};
use crate::{cache, command};

const XFS_MAGIC: rustix::fs::FsWord = 0x5846_5342;
/// How long the kernel may take to unmount the volumes of a killed node.
const DETACH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(clap::Subcommand)]
pub(super) enum VolumeAction {
    /// Block all writes, like a stalled network disk.
    Hang,
    /// Limit the rate at which the pods that run now can flush.
    Slow { mib_per_second: u32 },
    /// Undo `hang` and `slow`.
    Heal,
    /// Answer everything with EIO until the node boots again. What was not flushed is lost.
    Fail,
    /// Invert one byte of a file, whose path is relative to the volume.
    Damage { file: PathBuf, offset: u64 },
    /// Take a snapshot, in place of an earlier one.
    Save,
    /// Go back to the snapshot, which uses it up. The node must be off.
    RollBack,
}

pub(super) fn run(layout: &RigLayout, name: &str, action: VolumeAction) -> Result<()> {
    let mut volumes = layout.running()?.nodes().flat_map(|node| RigVolume::all_of(layout, node));
    let volume = volumes
        .find(|volume| volume.name == name)
        .with_context(|| format!("the rig has no PersistentVolume {name} of the storage class `sized`"))?;
    match action {
        VolumeAction::Hang => volume.hang(),
        VolumeAction::Slow { mib_per_second } => volume.limit_writes(Some(u64::from(mib_per_second) << 20)),
        VolumeAction::Heal => volume.heal(),
        VolumeAction::Fail => volume.fail(),
        VolumeAction::Damage { file, offset } => invert_byte(&volume.open()?, &file, offset),
        VolumeAction::Save => volume.save(),
        VolumeAction::RollBack => volume.roll_back(),
    }
}

/// Call this before killing a node: a process that waits for a hung volume cannot die.
pub(super) fn heal_on(layout: &RigLayout, node: RigNode) -> Result<()> {
    let outcomes: Vec<_> = RigVolume::all_of(layout, node).iter().map(RigVolume::heal).collect();
    outcomes.into_iter().collect()
}

/// Only warns, so that one volume does not keep the rest of the rig up.
pub(super) fn heal_all(layout: &RigLayout) {
    for error in (1..=MAX_NODES).filter_map(|number| heal_on(layout, RigNode(number)).err()) {
        eprintln!("warning: {error:#}");
    }
}

/// Kills a node, and drops what its volumes have not flushed.
pub(super) fn cut_power(layout: &RigLayout, node: RigNode) -> Result<()> {
    // Freeze the pods first, or they would react to the errors of their volumes.
    cgroup::freeze(&node.cgroup(), true)?;
    let volumes = RigVolume::all_of(layout, node);
    // A volume that cannot be opened has failed already, or is being created or deleted.
    let failed = volumes.iter().filter(|volume| volume.open().is_ok()).try_for_each(RigVolume::fail);
    node::kill(layout, node).and(failed)?;
    volumes.iter().try_for_each(RigVolume::wait_until_detached)
}

struct RigVolume<'a> {
    layout: &'a RigLayout,
    node: RigNode,
    name: String,
}

impl<'a> RigVolume<'a> {
    fn all_of(layout: &'a RigLayout, node: RigNode) -> Vec<Self> {
        let names = files::names(layout.node(node).join("volumes"), ".xfs");
        names.into_iter().map(|name| Self { layout, node, name }).collect()
    }

    /// The image, its snapshot, or the marker of a fault.
    fn file(&self, extension: &str) -> PathBuf {
        self.layout.node(self.node).join(format!("volumes/{}.{extension}", self.name))
    }

    /// The loop devices that this volume's image backs.
    fn devices(&self) -> Result<Vec<u64>> {
        let mut list = command::command("losetup", ["--noheadings", "--output=NAME", "--associated"]);
        let names = command::output(list.arg(self.file("xfs")))?;
        names.lines().map(|name| Ok(fs::metadata(name)?.rdev())).collect()
    }

    fn open(&self) -> Result<File> {
        let root = node::root(self.layout, self.node)?;
        let path = format!("{}{VOLUMES_IN_NODE}/{}", root.display(), self.name);
        open_xfs_on(Path::new(&path), &self.devices()?).with_context(|| format!("opening {}", self.name))
    }

    /// Passes the descriptor, because the path leads to the machine's disk once the volume is unmounted.
    fn apply(&self, mut program: Command) -> Result<()> {
        let status = program.arg("/proc/self/fd/0").stdin(self.open()?).status();
        let description = command::describe(&program);
        let status = status.with_context(|| format!("starting {description}"))?;
        ensure!(status.success(), "{description} has failed on {}", self.name);
        Ok(())
    }

    fn hang(&self) -> Result<()> {
        self.open()?;
        // The marker comes first, so that an interrupted command leaves no hung volume without one.
        write(self.file("hung"), "")?;
        self.apply(command::command("fsfreeze", ["--freeze"]))
    }

    fn thaw(&self) -> Result<()> {
        if !self.file("hung").exists() {
            return Ok(());
        }
        let thawed = self.apply(command::command("fsfreeze", ["--unfreeze"]));
        cache::remove(&self.file("hung")).and(thawed)
    }

    fn limit_writes(&self, bytes_per_second: Option<u64>) -> Result<()> {
        let device = self.open()?.metadata()?.dev();
        write(self.file("slow"), "")?;
        cgroup::limit_writes(&self.node.cgroup(), device, bytes_per_second)
    }

    fn heal(&self) -> Result<()> {
        self.thaw()?;
        let lifted = if self.file("slow").exists() { self.limit_writes(None) } else { Ok(()) };
        cache::remove(&self.file("slow")).and(lifted)
    }

    fn fail(&self) -> Result<()> {
        // A failed volume cannot be opened, so it could not be thawed later.
        self.heal()?;
        self.apply(command::command("xfs_io", ["-x", "-c", "shutdown"]))
    }

    fn save(&self) -> Result<()> {
        self.hang()?;
        let mut copy = command::command("cp", ["--sparse=always"]);
        let copied = command::output(copy.args([self.file("xfs"), self.file("saved")]));
        self.thaw().and(copied.map(drop))
    }

    fn roll_back(&self) -> Result<()> {
        ensure!(!node::running(self.layout, self.node), "{} runs; kill it first", self.node.name());
        self.wait_until_detached()?;
        fs::rename(self.file("saved"), self.file("xfs")).context("using the snapshot that `save` takes")
    }

    fn wait_until_detached(&self) -> Result<()> {
        let failure = format!("{} is still mounted", self.name);
        command::wait_until(DETACH_TIMEOUT, Duration::from_millis(50), &failure, || {
            Ok(self.devices()?.is_empty())
        })
    }
}

fn open_xfs_on(directory: &Path, devices: &[u64]) -> Result<File> {
    let opened = File::open(directory)?;
    ensure!(
        devices.contains(&opened.metadata()?.dev()) && rustix::fs::fstatfs(&opened)?.f_type == XFS_MAGIC,
        "it is not XFS on a loop device of the rig"
    );
    Ok(opened)
}

fn invert_byte(volume: &File, path: &Path, offset: u64) -> Result<()> {
    let within = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV;
    let opened = rustix::fs::openat2(volume, path, OFlags::RDWR, Mode::empty(), within);
    let file = File::from(opened.with_context(|| format!("opening {} within the volume", path.display()))?);
    let mut byte = [0_u8];
    file.read_exact_at(&mut byte, offset).with_context(|| format!("reading byte {offset}"))?;
    file.write_all_at(&byte.map(|it| !it), offset).and_then(|()| file.sync_all()).context("writing the byte")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_on_another_device_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let device = directory.path().metadata().unwrap().dev();
        assert!(open_xfs_on(directory.path(), &[]).is_err());
        assert!(open_xfs_on(directory.path(), &[device + 1]).is_err());
    }

    #[test]
    fn only_an_existing_byte_within_the_volume_is_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let (inside, outside) = (directory.path().join("volume/a"), directory.path().join("b"));
        write(&inside, [1, 2]).unwrap();
        write(&outside, [1, 2]).unwrap();
        let volume = File::open(directory.path().join("volume")).unwrap();
        for (path, offset) in [(Path::new("../b"), 0), (outside.as_path(), 0), (Path::new("a"), 2)] {
            assert!(invert_byte(&volume, path, offset).is_err(), "{}", path.display());
        }
        invert_byte(&volume, Path::new("a"), 1).unwrap();
        assert_eq!(fs::read(inside).unwrap(), [1, !2_u8]);
    }
}

//! Measures the volume of a member: its size, its free space, and what takes the space.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::files::disposable;
use crate::files::durable::{self, DurableError, list_entries};
use crate::files::layout::Layout;
use crate::wal::diverged_wal;

/// Size and free space of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeSpace {
    pub size: u64,
    /// The space that PostgreSQL can use, which excludes blocks that are reserved for root.
    pub free: u64,
}

impl VolumeSpace {
    pub fn of(path: &Path) -> Result<Self, DurableError> {
        let failed = DurableError::at("ask for free space at", path);
        let seen = rustix::fs::statvfs(path).map_err(|error| failed(error.into()))?;
        let bytes = |blocks: u64| blocks.saturating_mul(seen.f_frsize);
        Ok(Self { size: bytes(seen.f_blocks), free: bytes(seen.f_bavail) })
    }

    /// [`Self::of`] the volume, on another thread.
    pub async fn measure(layout: &Layout) -> Result<Self, DurableError> {
        let volume = layout.volume().to_owned();
        super::off_thread::run(move || Self::of(&volume)).await
    }
}

/// Whether the volume is a whole file system. Only then does `syncfs` wait for no other pod's writes. The answer
/// comes from the kernel's table of mounts, without touching the volume.
pub fn is_own_file_system(layout: &Layout) -> bool {
    fs::read_to_string("/proc/self/mountinfo").is_ok_and(|mounts| is_root_of_mount(&mounts, layout.volume()))
}

/// The fourth field is the directory that is mounted, and the fifth says where. A later mount hides an earlier one.
fn is_root_of_mount(mounts: &str, path: &Path) -> bool {
    let mut roots = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(3);
        fields.next().filter(|_| fields.next().map(Path::new) == Some(path))
    });
    roots.next_back() == Some("/")
}

pub fn wal_bytes(layout: &Layout) -> Result<u64, DurableError> {
    bytes_below(&layout.wal())
}

/// Ignores files that a running server deletes meanwhile.
pub(crate) fn bytes_below(path: &Path) -> Result<u64, DurableError> {
    let mut sum = 0;
    for (_, path) in list_entries(path, |_| true)? {
        sum += bytes_of(&path)?;
    }
    Ok(sum)
}

fn bytes_of(path: &Path) -> Result<u64, DurableError> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => bytes_below(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        other => Ok(other.map_err(DurableError::at("look at", path))?.len()),
    }
}

/// The bytes that each kind of data takes on the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeUsage {
    /// The data directory without its write-ahead log and its temporary files.
    pub data: u64,
    /// Files of queries, temporary tables and logical decoding, which end with their sessions.
    pub temporary: u64,
    /// Includes the spool of a shadow.
    pub wal: u64,
    /// Copies of WAL that diverged from the leader's history. They are kept until a user deletes them.
    pub diverged: u64,
}

impl VolumeUsage {
    /// Adds up the sizes of all files, which takes a while if there are many.
    pub async fn of(layout: &Layout) -> Result<Self, DurableError> {
        let diverged = diverged_wal::list_kept(layout).await?.iter().map(|kept| kept.bytes).sum();
        let layout = layout.clone();
        durable::run_off_thread(&layout.data(), move || {
            let wal = wal_bytes(&layout)?;
            let temporary: u64 = disposable::list_temporary(&layout)?
                .iter()
                .map(|path| bytes_of(path))
                .sum::<Result<_, _>>()?;
            let data = bytes_below(&layout.data())?.saturating_sub(wal + temporary);
            Ok(Self { data, temporary, wal: wal + bytes_below(&layout.spool())?, diverged })
        })
        .await
    }

    /// The free space that a second copy of the data needs. The margin is for the WAL that arrives meanwhile.
    pub fn room_for_clone(self) -> u64 {
        self.data + self.data / 5
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn data_temporary_files_wal_and_diverged_wal_are_counted_separately() {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        for (path, bytes) in [
            (layout.data().join("base"), 100),
            (layout.data().join("base/pgsql_tmp/pgsql_tmp7.0.fileset"), 4000),
            (layout.wal(), 20),
            (layout.diverged_data().join("pg_wal"), 3),
        ] {
            std::fs::create_dir_all(&path).unwrap();
            std::fs::write(path.join("file"), vec![0; bytes]).unwrap();
        }
        assert_eq!(
            VolumeUsage::of(&layout).await.unwrap(),
            VolumeUsage { data: 100, temporary: 4000, wal: 20, diverged: 3 }
        );
        let space = VolumeSpace::of(volume.path()).unwrap();
        assert!(space.free > 0 && space.free <= space.size, "{space:?}");
    }

    #[test]
    fn a_directory_of_the_node_is_no_file_system_of_its_own() {
        let mounts = "30 1 0:40 / / rw - overlay overlay rw\n\
            31 30 8:16 / /disk rw - ext4 /dev/sdb rw\n\
            32 30 8:1 /var/volumes/pvc-1 /directory rw - ext4 /dev/sda1 rw\n";
        let found =
            ["/disk", "/directory", "/disk/below"].map(|path| is_root_of_mount(mounts, Path::new(path)));
        assert_eq!(found, [true, false, false]);
    }
}

//! Copies diverged WAL into a directory of its own, and lists such directories. WAL has diverged if it lies
//! after the fork, the position where the leader's history branches off from this member's.
//!
//! The files are first copied to a hidden directory and flushed. The manifest (the list of files) is written
//! last, and then the directory is renamed. So a directory with its final name is never half written.

use std::collections::BTreeSet;
use std::fs::{self, File, FileType};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use ha::{Lsn, Position, Timeline};

use super::{DISCARDED, KeptContents, KeptDirectory, LogFile, MANIFEST, Manifest};
use crate::files::durable::{self, DurableError, list_entries};
use crate::files::durable_file::DurableFile;
use crate::files::layout::{Layout, private_directory};
use crate::files::volume::{VolumeSpace, bytes_below};
use crate::wal::SegmentSize;

const HIDDEN: &str = ".partial";

struct Segment {
    timeline: Timeline,
    start: Lsn,
    file: LogFile,
}

pub(super) fn keep(
    layout: &Layout,
    size: SegmentSize,
    fork: Option<Position>,
    limit: u64,
) -> Result<Option<KeptDirectory>, DurableError> {
    let wal = layout.wal();
    let mut segments = diverged(&wal, size, fork)?;
    let Some(first) = segments.first().map(|s| (s.timeline, s.start)) else { return Ok(None) };
    if fork.is_none() {
        // Without a known fork, copy the newest segments first: they are the most likely to have diverged.
        segments.reverse();
    }
    let histories = histories(&wal, fork)?;
    let base = layout.diverged_wal();
    private_directory(&base)?;
    durable::remove_tree(&base.join(HIDDEN))?;
    let before = list(layout)?;
    let (timeline, lsn) = fork.map_or(first, |fork| (fork.timeline, fork.lsn));
    let name = format!("{:08X}-{:016X}", timeline.0, lsn.0);
    for kept in before.iter().filter(|kept| kept.name.starts_with(&name)) {
        if let KeptContents::Log(manifest) = &kept.contents
            && covers(&kept.path, manifest, &wal, &segments)?
        {
            return Ok(Some(kept.clone()));
        }
    }

    let used: u64 =
        before.iter().filter(|k| matches!(k.contents, KeptContents::Log(_))).map(|k| k.bytes).sum();
    let mut room = limit.saturating_sub(used).min(VolumeSpace::of(&base)?.free / 2);
    let mut manifest =
        Manifest { fork, files: Vec::new(), left_out: Vec::new(), limit, kept_at: seconds_now() };
    // History files come first, because they are small and the segments cannot be interpreted without them.
    for file in histories.into_iter().chain(segments.into_iter().map(|s| s.file)) {
        if manifest.left_out.is_empty() && file.bytes <= room {
            room -= file.bytes;
            manifest.files.push(file);
        } else {
            manifest.left_out.push(file);
        }
    }
    let hidden = base.join(HIDDEN);
    private_directory(&hidden)?;
    for file in &manifest.files {
        copy(&wal.join(&file.name), &hidden.join(&file.name))?;
    }
    let stored = DurableFile::new(hidden.join(MANIFEST)).store(&manifest);
    stored.map_err(|error| DurableError::at("write the list of", &hidden)(io::Error::other(error)))?;
    durable::sync_directory(&hidden)?;
    let (name, path) = free_name(&base, &name);
    durable::rename(&hidden, &path)?;
    Ok(Some(KeptDirectory { name, bytes: bytes_below(&path)?, path, contents: KeptContents::Log(manifest) }))
}

pub(super) fn list(layout: &Layout) -> Result<Vec<KeptDirectory>, DurableError> {
    let mut found = Vec::new();
    for (name, path) in list_entries(&layout.diverged_wal(), FileType::is_dir)? {
        if name == HIDDEN || name == DISCARDED {
            continue;
        }
        let contents = match DurableFile::<Manifest>::new(path.join(MANIFEST)).load() {
            Ok(Some(manifest)) => KeptContents::Log(manifest),
            Ok(None) => KeptContents::Unknown { why: "it has no manifest".to_owned() },
            Err(error) => KeptContents::Unknown { why: error.to_string() },
        };
        found.push(KeptDirectory { name, bytes: bytes_below(&path)?, path, contents });
    }
    let replaced = layout.diverged_data();
    let prefix = replaced.file_name().unwrap_or_default().to_string_lossy().into_owned();
    for (name, path) in list_entries(layout.volume(), FileType::is_dir)? {
        let rest = name.strip_prefix(&prefix);
        if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.')) {
            found.push(KeptDirectory {
                name,
                bytes: bytes_below(&path)?,
                path,
                contents: KeptContents::Replaced,
            });
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

fn diverged(wal: &Path, size: SegmentSize, fork: Option<Position>) -> Result<Vec<Segment>, DurableError> {
    let mut found = Vec::new();
    for (name, path) in list_entries(wal, FileType::is_file)? {
        let plain = name.strip_suffix(".partial").unwrap_or(&name);
        let Some((timeline, number)) = size.parse_file_name(plain) else { continue };
        let Some(start) = number.checked_mul(size.bytes()).map(Lsn) else { continue };
        let beyond = fork.is_none_or(|fork| {
            timeline > fork.timeline || timeline == fork.timeline && number >= size.segment(fork.lsn)
        });
        if beyond && is_written(&path, start).map_err(DurableError::at("read", &path))? {
            let bytes = fs::metadata(&path).map_err(DurableError::at("look at", &path))?.len();
            found.push(Segment { timeline, start, file: LogFile { name, bytes } });
        }
    }
    found.sort_by(|a, b| (a.timeline, a.start, &a.file).cmp(&(b.timeline, b.start, &b.file)));
    Ok(found)
}

/// Whether the file really holds the segment that begins at `start`. A recycled or preallocated file already
/// has that segment's name, but its first page header has another WAL position, or none.
fn is_written(path: &Path, start: Lsn) -> io::Result<bool> {
    let mut header = [0; 16];
    match File::open(path)?.read_exact(&mut header) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
        other => other?,
    }
    // XLogPageHeaderData: magic (2 bytes), flags (2), timeline (4), address of the page (8).
    Ok(!header.starts_with(&[0, 0]) && header.ends_with(&start.0.to_le_bytes()))
}

fn histories(wal: &Path, fork: Option<Position>) -> Result<Vec<LogFile>, DurableError> {
    let mut found = Vec::new();
    for (name, path) in list_entries(wal, FileType::is_file)? {
        if Timeline::of_history_file(&name) > fork.map(|fork| fork.timeline) {
            let bytes = fs::metadata(&path).map_err(DurableError::at("look at", &path))?.len();
            found.push(LogFile { name, bytes });
        }
    }
    found.sort();
    Ok(found)
}

/// Whether the earlier copy in the directory `kept` accounts for all `segments`. Each segment must either be
/// in `kept` with the same content, or be listed in `manifest.left_out`.
fn covers(kept: &Path, manifest: &Manifest, wal: &Path, segments: &[Segment]) -> Result<bool, DurableError> {
    let names: BTreeSet<&str> = manifest.files.iter().map(|f| f.name.as_str()).collect();
    let left_out: BTreeSet<&str> = manifest.left_out.iter().map(|f| f.name.as_str()).collect();
    for Segment { file, .. } in segments {
        if left_out.contains(file.name.as_str()) {
            continue;
        }
        if !names.contains(file.name.as_str())
            || !has_same_content(&kept.join(&file.name), &wal.join(&file.name))?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

fn has_same_content(one: &Path, other: &Path) -> Result<bool, DurableError> {
    let open = |path: &Path| match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some).map_err(DurableError::at("read", path)),
    };
    let read_chunk = |file: &File, path: &Path| {
        let mut chunk = Vec::with_capacity(1 << 16);
        file.take(1 << 16).read_to_end(&mut chunk).map(|_| chunk).map_err(DurableError::at("read", path))
    };
    let (Some(left), Some(right)) = (open(one)?, open(other)?) else { return Ok(false) };
    loop {
        let chunk = read_chunk(&left, one)?;
        if chunk != read_chunk(&right, other)? {
            return Ok(false);
        }
        if chunk.is_empty() {
            return Ok(true);
        }
    }
}

/// Copies and flushes a file. The copy is a copy-on-write clone if the file system supports that.
fn copy(from: &Path, to: &Path) -> Result<(), DurableError> {
    fs::copy(from, to).map_err(DurableError::at("copy", from))?;
    File::open(to).and_then(|file| file.sync_all()).map_err(DurableError::at("fsync", to))
}

fn free_name(base: &Path, name: &str) -> (String, PathBuf) {
    let mut candidate = name.to_owned();
    let mut number = 1_u32;
    while base.join(&candidate).exists() {
        number = number.saturating_add(1);
        candidate = format!("{name}.{number}");
    }
    let path = base.join(&candidate);
    (candidate, path)
}

fn seconds_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    fn size() -> SegmentSize {
        SegmentSize::new(SIZE).unwrap()
    }

    fn write_segment(layout: &Layout, timeline: u32, number: u64, content: u64) {
        let mut bytes = vec![0; usize::try_from(SIZE).unwrap()];
        bytes[0..2].copy_from_slice(&0xD110_u16.to_le_bytes());
        bytes[8..16].copy_from_slice(&(content * SIZE).to_le_bytes());
        let name = size().file_name(Timeline(timeline), Lsn(number * SIZE));
        fs::write(layout.wal().join(name), bytes).unwrap();
    }

    fn volume() -> (tempfile::TempDir, Layout) {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        fs::create_dir_all(layout.wal()).unwrap();
        for (timeline, number, content) in [(1, 2, 2), (1, 3, 3), (1, 4, 4), (1, 5, 2), (2, 4, 4)] {
            write_segment(&layout, timeline, number, content);
        }
        fs::write(layout.wal().join("00000002.history"), "1\t0/400100\tx\n").unwrap();
        (volume, layout)
    }

    const FORK: Option<Position> = Some(Position { timeline: Timeline(1), lsn: Lsn(3 * SIZE + 0x100) });

    #[test]
    fn wal_from_the_fork_on_is_copied_once() {
        let (_volume, layout) = volume();
        assert!(list(&layout).unwrap().is_empty());
        let kept = keep(&layout, size(), FORK, u64::MAX).unwrap().unwrap();
        assert_eq!(kept.name, "00000001-0000000000300100");
        let KeptContents::Log(manifest) = &kept.contents else { panic!("{kept:?}") };
        let names: Vec<&str> = manifest.files.iter().map(|f| f.name.as_str()).collect();
        // Segment 5 is skipped because it is recycled, and segment 2 because it is before the fork.
        assert_eq!(
            names,
            [
                "00000002.history",
                "000000010000000000000003",
                "000000010000000000000004",
                "000000020000000000000004"
            ]
        );
        assert!(manifest.is_complete() && kept.path.join(names[3]).exists());
        assert_eq!(keep(&layout, size(), FORK, u64::MAX).unwrap().unwrap().name, kept.name);
        write_segment(&layout, 2, 5, 5);
        let second = keep(&layout, size(), FORK, u64::MAX).unwrap().unwrap();
        assert_eq!(second.name, "00000001-0000000000300100.2");
        assert_eq!(list(&layout).unwrap().len(), 2);
    }

    #[test]
    fn the_manifest_lists_files_that_exceed_the_limit() {
        let (_volume, layout) = volume();
        let kept = keep(&layout, size(), FORK, SIZE + 4096).unwrap().unwrap();
        let KeptContents::Log(manifest) = &kept.contents else { panic!("{kept:?}") };
        assert!(!manifest.is_complete());
        assert_eq!((manifest.files.len(), manifest.left_out.len()), (2, 2), "{manifest:?}");
        assert!(manifest.files.iter().map(|file| file.bytes).sum::<u64>() <= SIZE + 4096);
        // If the fork is unknown, the newest segment is copied first.
        let (_volume, layout) = volume();
        let kept = keep(&layout, size(), None, SIZE + 4096).unwrap().unwrap();
        let KeptContents::Log(manifest) = &kept.contents else { panic!("{kept:?}") };
        assert_eq!(manifest.files.last().unwrap().name, "000000020000000000000004");
    }

    #[test]
    fn a_copy_that_a_crash_cut_short_is_made_again() {
        let (_volume, layout) = volume();
        fs::create_dir_all(layout.diverged_wal().join(HIDDEN)).unwrap();
        fs::write(layout.diverged_wal().join(HIDDEN).join("000000010000000000000003"), b"half").unwrap();
        assert!(list(&layout).unwrap().is_empty());
        let kept = keep(&layout, size(), FORK, u64::MAX).unwrap().unwrap();
        assert!(matches!(&kept.contents, KeptContents::Log(manifest) if manifest.files.len() == 4));
        assert!(!layout.diverged_wal().join(HIDDEN).exists());
        fs::write(kept.path.join(MANIFEST), b"{").unwrap();
        let listed = list(&layout).unwrap();
        assert!(matches!(&listed[0].contents, KeptContents::Unknown { .. }), "{listed:?}");
    }

    #[tokio::test]
    async fn a_removal_that_a_crash_cut_short_is_not_listed_and_blocks_no_other() {
        let (_volume, layout) = volume();
        fs::create_dir_all(layout.diverged_wal().join(DISCARDED).join("half")).unwrap();
        let kept = keep(&layout, size(), FORK, u64::MAX).unwrap().unwrap();
        assert_eq!(list(&layout).unwrap().len(), 1);
        crate::wal::diverged_wal::discard(&layout, &kept).await.unwrap();
        assert_eq!(fs::read_dir(layout.diverged_wal()).unwrap().count(), 0);
    }

    #[test]
    fn a_directory_that_a_clone_replaced_is_listed_too() {
        let (_volume, layout) = volume();
        let kept = keep(&layout, size(), FORK, u64::MAX).unwrap().unwrap();
        fs::create_dir(layout.diverged_data()).unwrap();
        fs::create_dir(layout.volume().join("pgdata.new")).unwrap();
        let names: Vec<String> = list(&layout).unwrap().into_iter().map(|one| one.name).collect();
        assert_eq!(names, [kept.name, "pgdata.diverged".to_owned()]);
    }
}

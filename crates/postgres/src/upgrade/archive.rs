//! Writes and reads the catalog archive, from which a standby builds its converted directory.
//!
//! The archive is one line of JSON, followed by the contents of the files that the line lists. It can describe
//! nothing but plain files, directories and hard links below the data directory.
//!
//! `tar` would still need the list of links, and can describe symbolic links and owners that a standby must
//! not create.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ha::Position;
use serde::{Deserialize, Serialize};

use super::relations::{DataTree, FileStamps, SharedRelation, list_relations};
use super::{UpgradeError, UpgradeMarker};
use crate::Layout;
use crate::files::durable::DurableError;
use crate::files::layout::private_directory;
use crate::steps::{self, StepKind};

const CHUNK: usize = 64 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveDigest {
    pub bytes: u64,
    /// In Base64.
    pub sha256: String,
}

impl ArchiveDigest {
    fn of(path: &Path) -> Result<Self, DurableError> {
        let failed = DurableError::at("read", path);
        let mut file = File::open(path).map_err(failed)?;
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        let (mut chunk, mut bytes) = (vec![0; CHUNK], 0);
        loop {
            let read = file.read(&mut chunk).map_err(failed)?;
            if read == 0 {
                return Ok(Self { bytes, sha256: STANDARD.encode(hash.finish()) });
            }
            hash.update(&chunk[..read]);
            bytes += read as u64;
        }
    }
}

/// The conversion that an archive belongs to.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct ArchiveOrigin {
    pub(super) marker: UpgradeMarker,
    pub(super) stop: Position,
}

#[derive(Debug, Serialize, Deserialize)]
struct ArchiveIndex {
    origin: ArchiveOrigin,
    directories: Vec<String>,
    files: Vec<PackedFile>,
    shared: Vec<SharedRelation>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PackedFile {
    path: String,
    length: u64,
    /// How many bytes the archive has. The rest are zeros, like most of each WAL segment.
    stored: u64,
}

impl PackedFile {
    fn measure(data: &Path, path: String) -> Result<Self, DurableError> {
        let source = data.join(&path);
        let failed = DurableError::at("read", &source);
        let length = fs::metadata(&source).map_err(failed)?.len();
        let stored =
            if path.starts_with("pg_wal/") { used_length(&source, length).map_err(failed)? } else { length };
        Ok(Self { path, length, stored })
    }
}

fn used_length(path: &Path, mut length: u64) -> io::Result<u64> {
    let (file, zeros, mut chunk) = (File::open(path)?, vec![0_u8; CHUNK], vec![0; CHUNK]);
    while let Some(start) = length.checked_sub(CHUNK as u64) {
        file.read_exact_at(&mut chunk, start)?;
        if chunk != zeros {
            break;
        }
        length = start;
    }
    Ok(length)
}

pub(super) fn pack(
    layout: &Layout,
    origin: ArchiveOrigin,
    at_stop: &FileStamps,
) -> Result<ArchiveDigest, DurableError> {
    let (data, path) = (layout.upgrade_data(), layout.upgrade_archive());
    let (tree, shared) = DataTree::for_standbys(&data, at_stop)?;
    let files =
        tree.files.into_iter().map(|file| PackedFile::measure(&data, file)).collect::<Result<_, _>>()?;
    let index = ArchiveIndex { origin, directories: tree.directories, files, shared };
    let write = || -> io::Result<()> {
        let mut archive = create_private(&path)?;
        archive.write_all(&serde_json::to_vec(&index)?)?;
        archive.write_all(b"\n")?;
        index
            .files
            .iter()
            .try_for_each(|file| copy_exactly(File::open(data.join(&file.path))?, &mut archive, file.stored))
    };
    write().map_err(DurableError::at("write", &path))?;
    steps::report(StepKind::File, || format!("packed {}", path.display()));
    ArchiveDigest::of(&path)
}

/// An archive with the expected digest.
pub(super) struct CatalogArchive {
    index: ArchiveIndex,
    contents: BufReader<File>,
}

impl CatalogArchive {
    pub(super) fn open(path: &Path, digest: &ArchiveDigest) -> Result<Self, UpgradeError> {
        if ArchiveDigest::of(path)? != *digest {
            return Err(UpgradeError::Archive("was damaged on its way"));
        }
        let read = || -> io::Result<Self> {
            let (mut contents, mut line) = (BufReader::new(File::open(path)?), String::new());
            contents.read_line(&mut line)?;
            Ok(Self { index: serde_json::from_str(&line)?, contents })
        };
        Ok(read().map_err(DurableError::at("read", path))?)
    }

    pub(super) fn origin(&self) -> ArchiveOrigin {
        self.index.origin
    }

    /// Builds the converted directory, without flushing it. The links come last, so that nothing is ever
    /// written through one.
    pub(super) fn unpack(mut self, layout: &Layout) -> Result<(), UpgradeError> {
        let data = layout.upgrade_data();
        private_directory(&data)?;
        for directory in &self.index.directories {
            let path = below(&data, directory)?;
            DirBuilder::new().mode(0o700).create(&path).map_err(DurableError::at("create", &path))?;
        }
        for file in &self.index.files {
            let path = below(&data, &file.path)?;
            let failed = DurableError::at("unpack", &path);
            let mut unpacked = create_private(&path).map_err(failed)?;
            copy_exactly(&mut self.contents, &mut unpacked, file.stored).map_err(failed)?;
            if file.stored < file.length {
                unpacked.set_len(file.length).map_err(failed)?;
            }
        }
        steps::report(StepKind::File, || format!("unpacked {}", data.display()));
        link_own_files(layout, &self.index.shared)
    }
}

/// A standby's forks and segments can differ from the leader's in number and size, because neither the free
/// space map nor the extension of a file is logged.
fn link_own_files(layout: &Layout, shared: &[SharedRelation]) -> Result<(), UpgradeError> {
    let (old_data, new_data) = (layout.data(), layout.upgrade_data());
    let own = list_relations(&old_data)?;
    for SharedRelation { old, new } in shared {
        let suffixes = own.get(old).filter(|suffixes| suffixes.iter().any(String::is_empty));
        for suffix in suffixes.ok_or_else(|| UpgradeError::MissingRelation(old_data.join(old)))? {
            let link = below(&new_data, &format!("{new}{suffix}"))?;
            fs::hard_link(old_data.join(format!("{old}{suffix}")), &link)
                .map_err(DurableError::at("create the hard link", &link))?;
        }
    }
    Ok(())
}

fn below(data: &Path, relative: &str) -> Result<PathBuf, UpgradeError> {
    if Path::new(relative).components().all(|part| matches!(part, Component::Normal(_))) {
        Ok(data.join(relative))
    } else {
        Err(UpgradeError::Archive("has a path outside the data directory"))
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn copy_exactly(from: impl io::Read, to: &mut File, bytes: u64) -> io::Result<()> {
    if io::copy(&mut from.take(bytes), to)? == bytes {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

#[cfg(test)]
mod tests;

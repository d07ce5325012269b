//! Fetches WAL from a repository, and with each segment the following ones before they are asked for.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use backup::PgBackRest;
use ha::Lsn;
use postgres::wal::SegmentSize;

use super::transfers::{self, Transfers};

/// Segments that nobody has asked for may take one of this many parts of the volume's free space.
const SPACE_PARTS: u64 = 4;

pub(crate) struct ReadAhead {
    repository: PgBackRest,
    data: PathBuf,
    size: SegmentSize,
    /// Holds the segments until they are asked for. It lies within `data`, and so is removed with a failed copy.
    directory: PathBuf,
    fetches: Transfers<String, Result<bool, backup::Error>>,
}

impl ReadAhead {
    /// The archive must belong to the database in `data`.
    pub(crate) fn new(repository: &PgBackRest, data: &Path, size: SegmentSize) -> anyhow::Result<Self> {
        let directory = data.join("pg_wal/fetching");
        std::fs::create_dir_all(&directory).with_context(|| format!("making {}", directory.display()))?;
        let volume = rustix::fs::statvfs(&directory)?;
        let room = volume.f_bavail.saturating_mul(volume.f_frsize) / SPACE_PARTS / size.bytes();
        let fetches = Transfers::new(room.min(transfers::affordable(repository, 1)));
        Ok(Self { repository: repository.clone(), data: data.to_owned(), size, directory, fetches })
    }

    /// Copies a file of the archive to `to`. Returns false if the archive lacks it now.
    pub(crate) async fn fetch(&mut self, file: &str, to: &Path) -> anyhow::Result<bool> {
        if self.size.parse_file_name(file).is_none() {
            return Ok(self.repository.fetch_to(file, &self.data, to).await?);
        }
        let was_foreseen = self.fetches.keys().next().is_some_and(|next| next == file);
        // What was missing when it was looked for may have been archived since.
        let is_found = (was_foreseen && self.take_next().await?) || {
            self.discard()?;
            self.start(file.to_owned());
            self.take_next().await?
        };
        if is_found {
            tokio::fs::rename(self.directory.join(file), to)
                .await
                .with_context(|| format!("moving {file}"))?;
            self.start_following(file);
        }
        Ok(is_found)
    }

    async fn take_next(&mut self) -> anyhow::Result<bool> {
        let (_, fetched) = self.fetches.next().await.context("nothing is being fetched")??;
        if !matches!(fetched, Ok(true)) {
            self.discard()?;
        }
        Ok(fetched?)
    }

    /// Expects that the timeline goes on. If it does not, the next request discards these fetches.
    fn start_following(&mut self, file: &str) {
        let last = self.fetches.keys().next_back().map_or(file, String::as_str);
        let Some((timeline, mut number)) = self.size.parse_file_name(last) else { return };
        while self.fetches.has_room() {
            number += 1;
            self.start(self.size.file_name(timeline, Lsn(number * self.size.bytes())));
        }
    }

    fn start(&mut self, file: String) {
        let (repository, data, to) = (self.repository.clone(), self.data.clone(), self.directory.join(&file));
        self.fetches.start(file.clone(), async move { repository.fetch_to(&file, &data, &to).await });
    }

    fn discard(&mut self) -> std::io::Result<()> {
        self.fetches.reset();
        std::fs::read_dir(&self.directory)?.try_for_each(|entry| std::fs::remove_file(entry?.path()))
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.fetches.reset();
        if let Err(error) = postgres::durable::remove_tree(&self.directory) {
            tracing::warn!(%error, "WAL that was fetched ahead could not be removed");
        }
    }
}

//! Fetches WAL from a repository, and with each segment the following ones before they are asked for.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use backup::PgBackRest;
use postgres::wal::SegmentSize;
use tokio::task::spawn_blocking;

use crate::backups::wal::transfers::{self, Transfers};

/// Segments that nobody has asked for may take one of this many parts of the volume's free space.
const SPACE_PARTS: u64 = 4;

pub(crate) struct ReadAhead {
    repository: PgBackRest,
    data: PathBuf,
    size: SegmentSize,
    /// Holds the segments until they are asked for. It lies within `data`, and so is removed with a failed
    /// copy.
    directory: PathBuf,
    /// The number of the last segment that the archive is known to have.
    known_end: Option<u64>,
    fetches: Transfers<String, Result<bool, backup::Error>>,
}

impl ReadAhead {
    /// The archive must belong to the database in `data`.
    pub(crate) async fn new(repository: &PgBackRest, data: &Path, size: SegmentSize) -> anyhow::Result<Self> {
        Self::named("fetching", repository, data, size).await
    }

    /// For one of several readers, each of which needs another `name`.
    pub(crate) async fn named(
        name: &str,
        repository: &PgBackRest,
        data: &Path,
        size: SegmentSize,
    ) -> anyhow::Result<Self> {
        let wal = data.join("pg_wal");
        let name = name.to_owned();
        let (directory, free_bytes) = spawn_blocking(move || make_directory(&wal, &name)).await??;
        let room = free_bytes / SPACE_PARTS / size.bytes();
        let fetches = Transfers::new(room.min(transfers::affordable(repository, 1)));
        Ok(Self {
            repository: repository.clone(),
            data: data.to_owned(),
            size,
            directory,
            known_end: None,
            fetches,
        })
    }

    /// Fetches nothing ahead beyond this segment, until a later one has been asked for and found.
    pub(crate) fn expect_end_at(&mut self, segment: Option<&str>) {
        self.known_end = segment.and_then(|name| self.size.parse_file_name(name)).map(|(_, number)| number);
    }

    /// Where the running transfers write.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Unlike a drop, this returns only when the directory is gone, so that `data` can be renamed.
    pub(crate) async fn close(mut self) {
        self.fetches.reset();
        let directory = self.directory.clone();
        _ = spawn_blocking(move || remove_directory(&directory)).await;
    }

    /// Copies a file of the archive to `to`. Returns false if the archive lacks it now.
    pub(crate) async fn fetch(&mut self, file: &str, to: &Path) -> anyhow::Result<bool> {
        if self.size.parse_file_name(file).is_none() {
            return Ok(self.repository.fetch_to(file, &self.data, to).await?);
        }
        let was_foreseen = self.fetches.keys().next().is_some_and(|next| next == file);
        // What was missing when it was looked for may have been archived since.
        let is_found = (was_foreseen && self.take_next().await?) || {
            self.discard().await?;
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
            self.discard().await?;
        }
        Ok(fetched?)
    }

    /// Expects that the timeline goes on. If it does not, the next request discards these fetches.
    fn start_following(&mut self, file: &str) {
        let last = self.fetches.keys().next_back().map_or(file, String::as_str);
        let Some((timeline, mut number)) = self.size.parse_file_name(last) else { return };
        // Nothing was started beyond the known end, unless the archive has grown.
        let end = self.known_end.filter(|end| number <= *end).unwrap_or(u64::MAX);
        while number < end && self.fetches.has_room() {
            number += 1;
            self.start(self.size.file_name(timeline, self.size.start_of(number)));
        }
    }

    fn start(&mut self, file: String) {
        let repository = self.repository.clone();
        let data = self.data.clone();
        let to = self.directory.join(&file);
        self.fetches.start(file.clone(), async move { repository.fetch_to(&file, &data, &to).await });
    }

    async fn discard(&mut self) -> std::io::Result<()> {
        self.fetches.reset();
        let mut entries = tokio::fs::read_dir(&self.directory).await?;
        while let Some(entry) = entries.next_entry().await? {
            tokio::fs::remove_file(entry.path()).await?;
        }
        Ok(())
    }
}

impl Drop for ReadAhead {
    /// Leaves the removal to another thread. On a slow volume it would stop the agent's heartbeat, and the
    /// supervisor would kill PostgreSQL.
    fn drop(&mut self) {
        self.fetches.reset();
        let directory = std::mem::take(&mut self.directory);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || remove_directory(&directory));
        }
    }
}

/// Makes a reader's directory, and returns it with the free bytes of the volume. Its name is new, because the
/// last reader's directory may still be removed in the background. This also removes those that a crash left.
#[allow(clippy::disallowed_methods, reason = "on another thread")]
fn make_directory(wal: &Path, name: &str) -> anyhow::Result<(PathBuf, u64)> {
    for entry in std::fs::read_dir(wal)? {
        let path = entry?.path();
        if path.file_stem().is_some_and(|stem| stem == name) {
            remove_directory(&path);
        }
    }
    let directory = wal.join(format!("{name}.{}", crate::clock::now().0));
    std::fs::create_dir(&directory).with_context(|| format!("making {}", directory.display()))?;
    let volume = rustix::fs::statvfs(&directory)?;
    Ok((directory, volume.f_bavail.saturating_mul(volume.f_frsize)))
}

#[allow(clippy::disallowed_methods, reason = "on another thread")]
fn remove_directory(directory: &Path) {
    if let Err(error) = postgres::files::durable::remove_tree(directory) {
        tracing::warn!(%error, "WAL that was fetched ahead could not be removed");
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::Duration;

    use backup::{Installation, RepositoryConfig, S3, S3Login, Secret, Server, Store};
    use ha::Lsn;

    use super::*;

    /// Copies a file of the directory `archive` beside it, as `archive-get` does. Segment 2 arrives only
    /// after segment 3 was asked for, so fetching one at a time never ends.
    const PGBACKREST: &str = r#"#!/bin/sh
PATH=/usr/bin:/bin; cd "$(dirname "$0")"; shift $(($# - 3)); touch "asked-${1##*0}"
for _ in $(seq 300); do [ "${1##*0}" = 2 ] && [ ! -e asked-3 ] && sleep 0.1; done
cp "archive/$1" "$2" 2> /dev/null
"#;

    fn repository(home: &Path) -> PgBackRest {
        let program = home.join("pgbackrest");
        std::fs::write(&program, PGBACKREST).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
        let store = Store::S3(S3 {
            bucket: "bucket".to_owned(),
            endpoint: "localhost".to_owned(),
            region: "eu".to_owned(),
            path_style: true,
            login: S3Login::Keys { key: Secret::new("key"), key_secret: Secret::new("secret") },
        });
        let (path, passphrase) = ("/pg".to_owned(), Secret::new("key"));
        let config = RepositoryConfig { store, path, passphrase, authority: None, plain_http: false };
        let server =
            Server { data: home.into(), socket: home.into(), port: 5432, processes: 1, standby: None };
        PgBackRest::configure(&Installation::at(home).unwrap(), home, &config, &server).unwrap()
    }

    #[tokio::test]
    async fn segments_are_fetched_at_once_and_a_missing_one_is_looked_for_again() {
        let home = tempfile::tempdir().unwrap();
        let (home, size) = (home.path(), SegmentSize::new(1 << 20).unwrap());
        let name = |number: u64| size.file_name(ha::Timeline(1), Lsn(number << 20));
        // A running fetch must not find a file that is still empty.
        let archive = |number| {
            std::fs::write(home.join("new"), name(number)).unwrap();
            std::fs::rename(home.join("new"), home.join("archive").join(name(number))).unwrap();
        };
        std::fs::create_dir(home.join("archive")).unwrap();
        (1..=3).for_each(archive);
        let left_by_crash = home.join("pg_wal/fetching.1");
        std::fs::create_dir_all(&left_by_crash).unwrap();
        let mut reader = ReadAhead::new(&repository(home), home, size).await.unwrap();
        assert!(!left_by_crash.exists());
        let mut fetch = async |number| {
            let (file, to) = (name(number), home.join("fetched"));
            let found = tokio::time::timeout(Duration::from_secs(20), reader.fetch(&file, &to)).await;
            found.unwrap().unwrap().then(|| std::fs::read_to_string(to).unwrap())
        };
        for number in 1..=3 {
            assert_eq!(fetch(number).await, Some(name(number)));
        }
        archive(4);
        assert_eq!(fetch(4).await, Some(name(4)));
        assert_eq!(fetch(5).await, None);
    }

    #[tokio::test]
    async fn nothing_is_fetched_ahead_of_the_known_end_until_the_archive_has_grown() {
        let home = tempfile::tempdir().unwrap();
        let (home, size) = (home.path(), SegmentSize::new(1 << 20).unwrap());
        let name = |number: u64| size.file_name(ha::Timeline(1), Lsn(number << 20));
        for directory in ["archive", "pg_wal"] {
            std::fs::create_dir(home.join(directory)).unwrap();
        }
        let mut reader = ReadAhead::new(&repository(home), home, size).await.unwrap();
        reader.expect_end_at(Some(&name(4)));
        for (number, fetches_ahead) in [(4, false), (5, true)] {
            std::fs::write(home.join("archive").join(name(number)), "").unwrap();
            assert!(reader.fetch(&name(number), &home.join("fetched")).await.unwrap());
            assert_eq!(reader.fetches.keys().next().is_some(), fetches_ahead, "{number}");
        }
    }

    #[test]
    fn a_dropped_reader_leaves_the_removal_to_another_thread() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        std::fs::create_dir(home.join("pg_wal")).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let size = SegmentSize::new(1 << 20).unwrap();
            let reader = ReadAhead::new(&repository(home), home, size).await.unwrap();
            let directory = reader.directory().to_owned();
            // This occupies the only other thread, as a slow volume would.
            let (release, released) = std::sync::mpsc::channel::<()>();
            spawn_blocking(move || released.recv());
            drop(reader);
            assert!(directory.exists());
            drop(release);
            assert!(!spawn_blocking(move || directory.exists()).await.unwrap());
        });
    }
}

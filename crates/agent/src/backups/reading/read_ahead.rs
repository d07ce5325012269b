//! Fetches WAL from a repository, and with each segment the following ones before they are asked for.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use backup::PgBackRest;
use ha::Lsn;
use postgres::wal::SegmentSize;

use crate::backups::wal::transfers::{self, Transfers};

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
        Self::named("fetching", repository, data, size)
    }

    /// For one of several readers, each of which needs another `name`.
    pub(crate) fn named(
        name: &str,
        repository: &PgBackRest,
        data: &Path,
        size: SegmentSize,
    ) -> anyhow::Result<Self> {
        let directory = data.join("pg_wal").join(name);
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
        if let Err(error) = postgres::files::durable::remove_tree(&self.directory) {
            tracing::warn!(%error, "WAL that was fetched ahead could not be removed");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::Duration;

    use backup::{Installation, RepositoryConfig, S3, S3Login, Secret, Server, Store};

    use super::*;

    /// Copies a file of the directory `archive` beside it, as `archive-get` does. Segment 2 arrives only after
    /// segment 3 was asked for, so fetching one at a time never ends.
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
        let archive = |number| std::fs::write(home.join("archive").join(name(number)), name(number)).unwrap();
        std::fs::create_dir(home.join("archive")).unwrap();
        (1..=3).for_each(archive);
        let mut reader = ReadAhead::new(&repository(home), home, size).unwrap();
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
}

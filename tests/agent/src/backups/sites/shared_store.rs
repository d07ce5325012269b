//! A bucket that both sites use. Each reaches it through a server of its own, so it can fail for one alone.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::fixture::TestSite;
use crate::backups::fixture::PREFIX;
use crate::backups::store::{Store, collect_files};
use crate::test_cluster::until;

const NAMES: [&str; 3] = ["a", "b", "c"];
const FIRST_PORT: u16 = 7200;

pub(super) struct SharedStore {
    /// The repository's name at both sites.
    pub(super) name: &'static str,
    for_east: Store,
    /// A third cluster uses this server too.
    for_west: Store,
}

impl SharedStore {
    /// Creates `count` stopped stores, and gives `site` the Secret for all of them.
    pub(super) fn create(count: usize, site: &TestSite) -> Vec<Self> {
        let directory = |name: &str| site.root().join(format!("store-{name}"));
        let first = Store::new(directory(NAMES[0]), FIRST_PORT, &site.api);
        let ports = (FIRST_PORT..).step_by(2);
        let stores = NAMES.into_iter().take(count).zip(ports).map(|(name, port)| Self {
            name,
            for_east: first.with_same_secret(directory(name), port),
            for_west: first.with_same_secret(directory(name), port + 1),
        });
        stores.collect()
    }

    /// The server that this site talks to.
    pub(super) fn seen_from(&self, site: &TestSite) -> &Store {
        if site.name == "east" { &self.for_east } else { &self.for_west }
    }

    /// An entry for the site's `spec.backup.repositories`.
    pub(super) fn repository(&self, site: &TestSite) -> Value {
        let mut repository = self.seen_from(site).repository(PREFIX);
        repository["name"] = self.name.into();
        repository
    }

    /// Refuses the connections of both sites.
    pub(super) fn stop(&self) {
        self.for_east.stop();
        self.for_west.stop();
    }

    /// Accepts the connections of both sites, but answers nothing.
    pub(super) fn hang(&self) {
        self.for_east.hang();
        self.for_west.hang();
    }

    /// Answers both sites, whether the store was stopped or hung.
    pub(super) async fn resume(&self) -> Result<()> {
        tokio::try_join!(self.for_east.resume(), self.for_west.resume()).map(drop)
    }

    /// The access log's lines for the requests of both sites.
    pub(super) fn requests(&self) -> Vec<String> {
        [self.for_east.requests(), self.for_west.requests()].concat()
    }

    /// How many LIST requests both sites have sent so far.
    pub(super) fn list_count(&self) -> usize {
        self.requests().iter().filter(|line| line.contains("s3_ListObjects")).count()
    }

    /// The repository's prefix, which holds the backup directories and the sites' notices.
    pub(super) fn root(&self) -> PathBuf {
        self.for_east.bucket().join(PREFIX)
    }

    /// The files whose path below [`Self::root`] contains `words`, sorted by path.
    pub(super) fn files(&self, words: &str) -> Vec<PathBuf> {
        let root = self.root();
        let mut all = BTreeMap::new();
        collect_files(&root, &mut all);
        let matches = |path: &PathBuf| path.strip_prefix(&root).unwrap().to_string_lossy().contains(words);
        all.into_keys().filter(matches).collect()
    }

    /// Waits until the store has this WAL segment, and returns its file.
    pub(super) async fn wait_for_segment(&self, segment: &str) -> Result<PathBuf> {
        // pgBackRest appends a checksum. A backup's label also begins with a segment's name.
        let find = || self.files(&format!("/{segment}-")).pop();
        until(segment, || find().map(drop).ok_or_else(|| format!("the store {} lacks it", self.name)))
            .await?;
        find().context("the segment has vanished")
    }

    /// Removes a segment once it has arrived, as the retention would.
    pub(super) async fn remove_segment(&self, segment: &str) -> Result<()> {
        Ok(fs::remove_file(self.wait_for_segment(segment).await?)?)
    }

    /// Garbles the second half of a segment's file once it has arrived.
    pub(super) async fn damage_segment(&self, segment: &str) -> Result<()> {
        let file = self.wait_for_segment(segment).await?;
        let mut bytes = fs::read(&file)?;
        let middle = bytes.len() / 2;
        bytes[middle..].fill(0x55);
        Ok(fs::write(file, bytes)?)
    }
}

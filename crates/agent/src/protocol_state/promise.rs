//! Stores the promise: the small file beside the data directory that holds this member's seals (§2, I3).
//!
//! A change takes effect only after the file and its directory are fsynced. A seal is never lowered. An
//! unreadable promise is never replaced, because the member would forget its seals and could acknowledge
//! commits of an older epoch. If the volume is lost, so is the promise. A new volume therefore gets a new
//! incarnation, and counts as another member.
#![allow(clippy::disallowed_methods, reason = "only other threads load and store the file")]

use std::io::ErrorKind;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use ha::{Incarnation, Promise};
use parking_lot::Mutex;
use postgres::Layout;
use postgres::files::durable::DurableError;
use postgres::files::durable_file::{DurableFile, DurableFileError};
use postgres::files::{off_thread, reserve};
use tokio::sync::watch;

/// The promise on disk, cached in memory. The cache changes only after the file has changed.
#[derive(Debug, Clone)]
pub(crate) struct PromiseStore {
    file: Arc<DurableFile<Promise>>,
    layout: Arc<Layout>,
    writing: Arc<Mutex<()>>,
    current: watch::Sender<Promise>,
}

impl PromiseStore {
    /// Reads the promise of this volume. Creates one with a random incarnation if the volume has neither a
    /// promise nor a data directory.
    ///
    /// Fails if the file is not a valid promise, or if there is data without a promise. Creating a new
    /// promise in either case would discard the member's seals (I3).
    pub(crate) async fn open(layout: &Layout, cluster_uid: &str) -> anyhow::Result<Self> {
        let (layout, uid) = (Arc::new(layout.clone()), cluster_uid.to_owned());
        let file = DurableFile::new(layout.promise());
        let (file, layout, promise) = tokio::task::spawn_blocking(move || {
            let promise = load_or_create(&file, &layout, &uid)?;
            anyhow::Ok((file, layout, promise))
        })
        .await??;
        let (current, _) = watch::channel(promise);
        Ok(Self { file: Arc::new(file), layout, writing: Arc::default(), current })
    }

    pub(crate) fn get(&self) -> Promise {
        self.current.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Promise> {
        self.current.subscribe()
    }

    /// Returns only once the change would survive a power cut. An update that changes nothing writes nothing.
    ///
    /// The change runs on a thread of its own, which finishes even if the caller is cancelled. So the file and
    /// the cache always end up equal.
    pub(crate) async fn update(
        &self,
        change: impl FnOnce(&mut Promise) + Send + 'static,
    ) -> anyhow::Result<Promise> {
        let store = self.clone();
        off_thread::run_urgent(move || store.change(change)).await?
    }

    fn change(&self, change: impl FnOnce(&mut Promise)) -> anyhow::Result<Promise> {
        let _writing = self.writing.lock();
        let before = self.get();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(before);
        }
        ensure!(
            after.sealed_below >= before.sealed_below,
            "the vote for the election of epoch {} cannot be taken back",
            before.sealed_below
        );
        ensure!(after.incarnation == before.incarnation, "the identity of a volume never changes");
        match self.file.store(&after) {
            // A member whose volume is full must still take part in an election.
            Err(DurableFileError::Store { source: DurableError { source, .. }, .. })
                if matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
                    && reserve::release_a_little(&self.layout).is_ok() =>
            {
                self.file.store(&after)?;
            }
            stored => stored?,
        }
        self.current.send_replace(after.clone());
        Ok(after)
    }
}

fn load_or_create(
    file: &DurableFile<Promise>,
    layout: &Layout,
    cluster_uid: &str,
) -> anyhow::Result<Promise> {
    layout.prepare().context("preparing the volume")?;
    if let Some(promise) = file.load()? {
        // The last agent may have died between renaming the file and flushing its name.
        postgres::files::durable::sync_directory(&layout.state_directory())?;
        // A different UID is not an error, because a cluster that was recreated on retained volumes has a new
        // UID. The record decides whether the recreated cluster may use this data (K15).
        if promise.cluster_uid != cluster_uid {
            tracing::warn!(
                promised = promise.cluster_uid,
                cluster_uid,
                "this volume was created for another PostgresCluster"
            );
        }
        return Ok(promise);
    }
    ensure!(
        !layout.has_data(),
        "{} holds data, but the file {} is missing: only a human can decide whether this copy may be used",
        layout.data().display(),
        file.path().display(),
    );
    let promise = Promise::new(Incarnation(rand::random()), cluster_uid);
    file.store(&promise)?;
    tracing::info!(incarnation = %promise.incarnation, "this volume is new");
    Ok(promise)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ha::Epoch;

    use super::*;
    use crate::samples;

    async fn store(volume: &Path) -> anyhow::Result<PromiseStore> {
        PromiseStore::open(&Layout::new(volume), "uid").await
    }

    #[tokio::test]
    async fn a_promise_outlives_its_process() {
        let directory = tempfile::tempdir().unwrap();
        let first = store(directory.path()).await.unwrap();
        let written = first.update(|promise| promise.sealed_below = Epoch(7)).await.unwrap();
        assert_eq!(store(directory.path()).await.unwrap().get(), written);
    }

    #[tokio::test]
    async fn promises_of_released_versions_are_taken_over() {
        for volume in samples::samples("volumes") {
            let (released, directory) = (volume.join("matriarch/promise.json"), tempfile::tempdir().unwrap());
            std::fs::create_dir(directory.path().join("matriarch")).unwrap();
            std::fs::copy(&released, directory.path().join("matriarch/promise.json")).unwrap();
            let promise = store(directory.path()).await.unwrap().get();
            assert_eq!(promise, samples::read(&released), "{}", released.display());
        }
    }

    #[tokio::test]
    async fn a_torn_promise_is_an_error_and_never_a_new_member() {
        let directory = tempfile::tempdir().unwrap();
        let path = Layout::new(directory.path()).promise();
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        std::fs::write(path, "{").unwrap();
        assert!(store(directory.path()).await.is_err());
    }

    #[tokio::test]
    async fn data_without_a_promise_is_an_error_and_never_a_new_member() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("pgdata")).unwrap();
        std::fs::write(directory.path().join("pgdata/PG_VERSION"), "17").unwrap();
        assert!(store(directory.path()).await.is_err());
    }

    #[tokio::test]
    async fn a_seal_is_never_lowered() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(directory.path()).await.unwrap();
        store.update(|promise| promise.sealed_below = Epoch(7)).await.unwrap();
        assert!(store.update(|promise| promise.sealed_below = Epoch(6)).await.is_err());
        assert_eq!(store.get().sealed_below, Epoch(7));
    }
}

//! Copies a backup and its WAL into a directory that PostgreSQL does not run on yet.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use api::Repository;
use backup::PgBackRest;
use ha::Lsn;
use postgres::command::controldata;
use postgres::files::off_thread;
use postgres::wal::{SegmentSize, fed_files};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::choice::{ChosenBackup, CopyEnd};
use crate::acts::repair::clone::COPY_CONTROL_FILE_TIMEOUT;
use crate::backups::reading::backup_files::{BackupCopy, measure};
use crate::clock;
use crate::member::act_progress::ActProgress;
use crate::sites::SiteContext;
use crate::sites::archive::answers::RETRY_PERIOD;
use crate::sites::archive::segments::{Segment, SegmentReader};
use crate::sites::archive::{Silent, Store, unless_silent, wait_for_answer};

const WHAT: &str = "restoring a backup of the active site";
const TASK: &str = "copy";
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The room that a running server keeps for itself.
pub(super) const RESERVE_BYTES: u64 = 128 << 20;

#[derive(Debug, thiserror::Error)]
#[error("the volume has no room for the WAL that leads beyond the present copy")]
pub(super) struct NoRoom;

pub(super) struct Download<'a> {
    pub(super) context: &'a SiteContext,
    pub(super) stores: &'a [Repository],
    pub(super) chosen: &'a ChosenBackup,
    pub(super) into: PathBuf,
    pub(super) progress: &'a ActProgress,
    /// The download includes the WAL up to beyond this copy, so that losing the stores cannot set the site
    /// back.
    pub(super) must_pass: Option<&'a CopyEnd>,
}

impl Download<'_> {
    /// Leaves a flushed copy that becomes consistent even if all stores are lost afterwards.
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        let ChosenBackup { store, backup, .. } = self.chosen;
        let label = backup.info.label.as_str();
        let Err(error) = Box::pin(self.copy_all()).await else { return Ok(()) };
        if error.is::<NoRoom>() {
            return Err(error);
        }
        // Each other backup in a store that is away would take as long to fail.
        let is_away = error.is::<Silent>() || !self.store_returns().await;
        let failed = (!is_away).then_some(label);
        let copied = measure(self.into.clone()).await?;
        self.context.site.update(|facts| facts.failed_backups.note(store, failed, copied, clock::now()));
        Err(error.context(format!("the backup {label} in the repository {store}")))
    }

    /// Waits out a short outage, which would otherwise use up the next attempt too.
    async fn store_returns(&self) -> bool {
        let Ok(directory) = self.directory().await else { return false };
        timeout(RETRY_PERIOD, wait_for_answer(&directory)).await.is_ok()
    }

    async fn directory(&self) -> anyhow::Result<PgBackRest> {
        let ChosenBackup { store, backup, .. } = self.chosen;
        let spec = self.stores.iter().find(|it| it.name == *store).context("it has left the spec")?;
        Store::new(spec.clone(), TASK).directory(&self.context.backups, &backup.owner).await
    }

    async fn copy_all(&self) -> anyhow::Result<()> {
        self.copy_files().await?;
        let binaries = self.context.server.binaries()?;
        let control = controldata::read(&binaries, &self.into, COPY_CONTROL_FILE_TIMEOUT).await?;
        ensure!(
            control.system_identifier == self.chosen.source.system_identifier,
            "it is of another database"
        );
        self.copy_wal(control.segment).await?;
        let into = self.into.clone();
        Ok(off_thread::sync_file_system(into).await?)
    }

    async fn copy_files(&self) -> anyhow::Result<()> {
        let backup = &self.chosen.backup;
        let directory = self.directory().await?;
        let copy = BackupCopy::begin(self.into.clone(), &backup.info, WHAT, self.progress).await?;
        unless_silent(&directory, Some(&self.into), copy.run(&directory, backup.end.timeline.0, None)).await
    }

    async fn copy_wal(&self, size: SegmentSize) -> anyhow::Result<()> {
        let ChosenBackup { source, history, store, backup } = self.chosen;
        let open =
            |spec: &Repository| SegmentReader::new(Store::new(spec.clone(), TASK), self.into.clone(), size);
        let mut readers: Vec<_> = self.stores.iter().map(open).collect();
        readers.sort_by_key(|it| it.store.name() != store);
        let wal = self.into.join("pg_wal");
        let first = size.segment(backup.begin);
        let last_needed = size.segment(Lsn(backup.end.lsn.0.saturating_sub(1)));
        let expected_end = self.must_pass.map_or(backup.end.lsn, |it| it.end.lsn.max(backup.end.lsn));
        let total = expected_end.0.saturating_sub(backup.begin.0);
        let mut timeline = backup.end.timeline;
        for number in first..u64::MAX {
            let segment =
                Segment::locate(source, history, number, size).context("a history file is missing")?;
            if self.must_pass.is_some() && free_bytes(&wal).await? < RESERVE_BYTES {
                return Err(NoRoom.into());
            }
            self.fetch_from_any(&mut readers, &segment, &wal.join(&segment.name)).await?;
            timeline = segment.end.timeline;
            self.progress.note("fetching WAL from the archive", (number - first) * size.bytes(), Some(total));
            let has_passed =
                self.must_pass.is_none_or(|it| it.is_passed_by(source, &segment.owner, segment.end));
            if number >= last_needed && has_passed {
                break;
            }
        }
        for reader in readers {
            reader.close().await;
        }
        let history = history.up_to(timeline);
        Ok(spawn_blocking(move || fed_files::write_histories(&wal, &history)).await??)
    }

    /// Retries for a while after errors. The store that delivers is asked first for the next segment.
    async fn fetch_from_any(
        &self,
        readers: &mut [SegmentReader],
        segment: &Segment,
        to: &Path,
    ) -> anyhow::Result<()> {
        let retries_end = clock::now().after(RETRY_PERIOD);
        loop {
            let mut failure = None;
            for _ in 0..readers.len() {
                let Some(reader) = readers.first_mut() else { break };
                match reader.fetch(&self.context.backups, segment, to).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => {}
                    Err(error) => failure = Some(format!("repository {}: {error:#}", reader.store.name())),
                }
                readers.rotate_left(1);
            }
            match failure {
                Some(_) if clock::now() < retries_end => sleep(RETRY_PAUSE).await,
                Some(why) => bail!("the segment {} cannot be read; {why}", segment.name),
                None => bail!("the segment {} is missing; make a new backup", segment.name),
            }
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "on another thread")]
pub(super) async fn free_bytes(path: &Path) -> anyhow::Result<u64> {
    let path = path.to_owned();
    let volume = spawn_blocking(move || rustix::fs::statvfs(&path)).await??;
    Ok(volume.f_bavail.saturating_mul(volume.f_frsize))
}

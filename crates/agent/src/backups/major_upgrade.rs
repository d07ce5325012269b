//! Ends the backup directory of the old major version, and prepares that of the new one.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::major_upgrade::{ObstacleCode, UpgradeObstacle};
use api::{BackupType, Repository, Size, Volume};
use backup::RestoredFrom;
use futures::future::try_join_all;
use ha::Position;

use super::archive_state::Archiving;
use super::archive_state::destination::Destination;
use super::directory_name::{note_source, own_directory};
use super::wal::own_wal::OwnWal;
use super::wal::{gaps, wal_push};
use super::{BackupContext, open};

/// The first push can collide with one that the leader began before its stop.
const PUSH_ATTEMPTS: u32 = 3;
const PUSH_PAUSE: Duration = Duration::from_millis(200);
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
/// The rest of a backup volume is left for the file system, and for the WAL that is written during the backup.
const USABLE_PERCENT: u64 = 90;

/// The operator adds the obstacle of backups that are not healthy. A running backup matters only if an attempt
/// `may_begin`, which the operator decides without the leader's obstacles.
pub(crate) async fn obstacles(context: &BackupContext, may_begin: bool) -> Vec<UpgradeObstacle> {
    let (destinations, mut found) = (context.archiving.destinations.borrow().clone(), Vec::new());
    for destination in destinations {
        if let Err(why) = Box::pin(check_repository(context, &destination, may_begin)).await {
            let message = format!("repository {}: {why:#}", destination.name());
            found.push(UpgradeObstacle::new(ObstacleCode::Backup, message));
        }
    }
    found
}

pub(crate) fn is_backing_up(context: &BackupContext) -> bool {
    let destinations = context.archiving.destinations.borrow().clone();
    destinations.iter().any(|destination| destination.state().status.running.is_some())
}

async fn check_repository(
    context: &BackupContext,
    destination: &Destination,
    may_begin: bool,
) -> anyhow::Result<()> {
    const UNMEASURED: &str = "the room on its volume is unknown; see the condition BackupHealthy";
    let status = destination.state().status.clone();
    ensure!(
        !may_begin || status.running.is_none(),
        "a backup runs, which the upgrade would abort; wait until it ends"
    );
    let size = destination.repository.volume.as_ref().and_then(|volume| volume.size);
    let last_full = status.backups.iter().flatten().rfind(|backup| backup.kind == BackupType::Full);
    let needed = last_full.map(|full| full.stored_size).or(status.last_backup.map(|last| last.size));
    let Some((size, needed)) = size.zip(needed) else { return Ok(()) };
    let used = tokio::time::timeout(MEASURE_TIMEOUT, measure_volume(context, &destination.repository)).await;
    ensure_room(size, used.context(UNMEASURED)?.context(UNMEASURED)?, needed.unsigned_abs())
}

/// pgBackRest cannot tell the free space, so this adds up the files below all prefixes.
async fn measure_volume(context: &BackupContext, repository: &Repository) -> anyhow::Result<u64> {
    let volume = repository.volume.clone().map(|volume| Volume { prefix: None, ..volume });
    let whole = Repository { volume, ..repository.clone() };
    Ok(open(context, &whole, None, "upgrade").await?.used_bytes().await?)
}

fn ensure_room(size: Size, used: u64, needed: u64) -> anyhow::Result<()> {
    let least = used.saturating_add(needed).saturating_mul(100) / USABLE_PERCENT;
    ensure!(
        least <= size.as_bytes(),
        "its volume has no room for the full backup that follows the upgrade; raise volume.size to {} or more",
        Size::from_mebibytes(least.div_ceil(1 << 30) << 10)
    );
    Ok(())
}

/// Archives what the old version has written last. No later leader could do that.
pub(crate) struct LastWal(Vec<Arc<Destination>>);

impl LastWal {
    /// Call this before PostgreSQL stops, while the member still leads.
    pub(crate) fn plan(context: &BackupContext) -> Self {
        Self(context.archiving.destinations.borrow().clone())
    }

    /// `stop` is the shutdown checkpoint. PostgreSQL begins a new segment for it, so all commits lie in finished
    /// ones. Call this before `pg_upgrade`, which disables the control file.
    pub(crate) async fn archive(self, context: &BackupContext, stop: Position) -> anyhow::Result<()> {
        let settings = context.cluster_config.settings()?;
        let written = settings.backup.as_ref().map_or(0, |backup| backup.written().count());
        ensure!(written == self.0.len(), "the leader was not archiving WAL; see the condition BackupHealthy");
        let pushes = self.0.into_iter().map(|destination| async move {
            push_all(context, &destination, stop).await.with_context(|| {
                format!("the last WAL was not archived in the repository {}", destination.name())
            })
        });
        try_join_all(pushes).await.map(drop)
    }
}

async fn push_all(context: &BackupContext, destination: &Destination, stop: Position) -> anyhow::Result<()> {
    ensure!(destination.is_connected(), "it accepts no WAL; see the condition BackupHealthy");
    let mut attempts = 1;
    while let Err(error) = Box::pin(wal_push::push_once(context, destination, stop.timeline)).await {
        if attempts == PUSH_ATTEMPTS {
            return Err(error);
        }
        attempts += 1;
        tokio::time::sleep(PUSH_PAUSE).await;
    }
    let wal = OwnWal::load(&context.server, stop.timeline).await?;
    let last = wal.name(wal.size.segment(stop.lsn).saturating_sub(1));
    ensure!(destination.state().last_segment.as_ref() >= Some(&last), "it lacks the segment {last}");
    ensure!(gaps::open_gap(&context.archiving, destination).is_none(), "see the condition ArchiveGap");
    Ok(())
}

/// Notes in the converted data directory that its backups continue those of the old version.
pub(crate) async fn link_directories(
    context: &BackupContext,
    major: u16,
    stop: Position,
) -> anyhow::Result<()> {
    let (server, old) = (&context.server, own_directory(context)?);
    let from = RestoredFrom {
        cluster_uid: old.to_string(),
        last_segment: Some(server.segment_size().await?.file_name(stop.timeline, stop.lsn)),
        // This makes `restore.optional` ask until the new directory has a backup.
        to_target: true,
        target: None,
        former_major: Some(server.binaries()?.major().0),
        took_over: false,
    };
    let directory = ha::BackupDirectory { upgraded_to: Some(major), ..old }.to_string();
    note_source(&server.layout.upgrade_data(), &directory, from).await
}

/// Timelines begin again in the new directory, so no backup there would ever close a gap of the old one.
pub(crate) async fn forget_old_archive(archiving: &Archiving) -> anyhow::Result<()> {
    archiving.gaps_file.delete().await?;
    archiving.window_ends_file.delete().await?;
    archiving.gaps().clear();
    archiving.window_ends.lock().clear();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_volume_needs_room_for_another_full_backup() {
        let check = |used: u64| ensure_room(Size::from_mebibytes(10 << 10), used << 30, 3 << 30);
        assert!(check(6).is_ok());
        assert!(check(7).unwrap_err().to_string().ends_with("to 12Gi or more"));
    }
}

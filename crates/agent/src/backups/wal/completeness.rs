//! Looks for segments that are missing within the restorable window, and records them as a gap.
//!
//! The leader notices the gaps that it causes itself. Only a listing of the archive shows the others: those of
//! earlier releases, those of a leader that died before it told its peers, and files that somebody removed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use api::GapCause;
use backup::Info;
use ha::Timeline;

use super::gaps;
use super::own_wal::OwnWal;
use crate::backups::BackupContext;
use crate::backups::archive_state::destination::Destination;
use crate::backups::repository;

/// The first check waits for this long, so that it does not compete with the end of a failover.
const FIRST_DELAY: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_hours(24);

/// How far back a check goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Window,
    /// The WAL that a restore of the present needs.
    LastBackup,
}

/// Records a gap if the archive lacks a segment that a restore of the present needs. Fails if that restore would find
/// no backup.
pub(super) async fn check_since_last_backup(
    context: &BackupContext,
    destination: &Destination,
    timeline: Timeline,
) -> anyhow::Result<()> {
    check(context, destination, timeline, Extent::LastBackup, &mut None).await
}

/// Never returns.
pub(crate) async fn keep_checking(
    context: Arc<BackupContext>,
    destination: Arc<Destination>,
    timeline: Timeline,
) {
    let mut connected = destination.connected.subscribe();
    tokio::time::sleep(FIRST_DELAY).await;
    let mut checked_from = None;
    while connected.wait_for(|connected| *connected == Some(true)).await.is_ok() {
        let checked = check(&context, &destination, timeline, Extent::Window, &mut checked_from).await;
        checked_from = checked_from.filter(|_| checked.is_err());
        if let Err(error) = &checked {
            let (repository, error) = (destination.name(), format!("{error:#}"));
            tracing::warn!(repository, error, "the archive could not be checked for gaps");
        }
        tokio::time::sleep(if checked.is_ok() { INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

/// `checked_from` is the oldest segment that this check has found. A check that has failed goes on there.
async fn check(
    context: &BackupContext,
    destination: &Destination,
    timeline: Timeline,
    extent: Extent,
    checked_from: &mut Option<u64>,
) -> anyhow::Result<()> {
    let repository = repository::open_own(context, destination, "check", None).await?;
    let (info, wal) = (repository.info().await?, OwnWal::load(&context.server, timeline).await?);
    let last = destination.state().last_segment.as_deref().and_then(|last| wal.number(last));
    let needed = first_needed(&info, &wal, extent).zip(last);
    if extent == Extent::LastBackup {
        ensure!(needed.is_some(), "it has no backup that leads to the present");
        ensure!(!repository.has_lost_last_full(&info).await?, "the files of its last full backup are gone");
    }
    let Some((first, last)) = needed else { return Ok(()) };
    let mut listed = BTreeSet::new();
    // Only the newest gap matters, because the window begins after it.
    for number in (first..=checked_from.unwrap_or(last)).rev() {
        let segment = wal.name(number);
        if !listed.contains(&segment) {
            listed = repository.archived_beside(&info, &segment).await?;
        }
        if !listed.contains(&segment) {
            // The segment may have expired meanwhile.
            if first_needed(&repository.info().await?, &wal, extent).is_some_and(|first| first <= number) {
                gaps::record(&context.archiving, destination, &segment, GapCause::Unavailable).await;
            }
            break;
        }
        *checked_from = Some(number);
    }
    Ok(())
}

fn first_needed(info: &Info, wal: &OwnWal, extent: Extent) -> Option<u64> {
    let backup = match extent {
        Extent::Window => gaps::window_start(info, wal),
        Extent::LastBackup => gaps::usable_backups(info, wal).next_back(),
    };
    let first = backup?.archive.start.as_deref()?;
    wal.size.parse_file_name(first).map(|(_, number)| number)
}

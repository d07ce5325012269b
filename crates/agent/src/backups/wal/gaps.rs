//! Remembers each gap (missing segments) in a WAL archive until it is closed. A gap is closed by a completed
//! backup that began after the gap (B5).
//!
//! A repository reports only its first and last segment, so a gap becomes invisible once a later segment is
//! archived. The leader therefore stores the gap on its volume before it archives more, and tells its peers.
//! It forgets the gap only after it has noted it on the backup that closes it, where it stays.

use std::time::Duration;

use api::{ArchiveGap, GapCause};
use backup::{BackupInfo, Info, PgBackRest};
use ha::Lsn;
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::History;

use super::own_wal::OwnWal;
use crate::backups::archive_state::destination::Destination;
use crate::backups::archive_state::{Archiving, Gaps};

/// Adds the gaps that an earlier agent process has stored on this volume.
pub(crate) async fn load(archiving: &Archiving) {
    match archiving.gaps_file.read().await.map_err(anyhow::Error::new) {
        Ok(stored) => {
            for (repository, gap) in stored.unwrap_or_default() {
                merge_gap(&mut archiving.gaps(), &repository, gap);
            }
        }
        Err(error) => tracing::warn!(error = format!("{error:#}"), "cannot read the gaps of the archive"),
    }
}

/// Writes the gaps to the volume whenever they change. A standby learns gaps from the leader, and must still
/// know them if all members restart and it becomes the leader.
pub(crate) async fn keep_stored(archiving: &Archiving) {
    let mut stored = archiving.gaps().clone();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let gaps = archiving.gaps().clone();
        if gaps != stored && store(archiving).await {
            stored = gaps;
        }
    }
}

/// Whether `backup` ends in WAL that a failover has discarded. Such a backup cannot be recovered to the
/// current timeline, so the cluster needs a new backup, just as it does after a gap (B7).
pub(crate) fn is_abandoned(backup: &BackupInfo, history: &History, size: SegmentSize) -> bool {
    let last = backup.archive.stop.as_deref().and_then(|name| size.parse_file_name(name));
    let Some(((timeline, _), end)) = last.zip(backup.lsn.stop.parse::<Lsn>().ok()) else { return false };
    timeline != history.timeline && history.fork_of(timeline).is_none_or(|fork| fork < end)
}

/// Records that a repository will never get this segment.
pub(crate) async fn record(archiving: &Archiving, destination: &Destination, segment: &str, cause: GapCause) {
    let gap = ArchiveGap { last_segment: segment.to_owned(), cause };
    if merge_gap(&mut archiving.gaps(), destination.name(), gap) {
        tracing::warn!(repository = destination.name(), segment, ?cause, "the archive lacks a segment");
        {
            let mut state = destination.state();
            if state.last_segment.as_deref() >= Some(segment) {
                // The window already reaches beyond this gap.
                (state.archived_until, state.status.restorable_until) = (None, None);
            }
        }
        destination.gap_found.notify_one();
        store(archiving).await;
    }
}

/// Records the segments that an agent before revision 5 has discarded after a restore. They lie before the
/// beginning of the archive, where nothing else looks. `upcoming` is the first segment that is still to be pushed.
pub(super) async fn record_misread(
    archiving: &Archiving,
    destination: &Destination,
    info: &Info,
    wal: &OwnWal,
    upcoming: u64,
) {
    let first = info.first_segment().and_then(|first| wal.number(first)).unwrap_or(upcoming);
    // No backup could finish while segments were discarded, so any backup has closed this gap.
    if let Some(last) = wal.last_misread_before(first.min(upcoming)).filter(|_| info.backup.is_empty()) {
        record(archiving, destination, &wal.name(last), GapCause::Unavailable).await;
    }
}

/// If a backup has closed the repository's gap, notes the gap on that backup and returns the gap.
pub(crate) async fn note_closed(
    archiving: &Archiving,
    destination: &Destination,
    repository: &PgBackRest,
    (info, wal): (&mut Info, &OwnWal),
) -> anyhow::Result<Option<ArchiveGap>> {
    let Some(gap) = open_gap(archiving, destination) else { return Ok(None) };
    let Some(backup) = info.backup.iter_mut().find(|backup| closes(backup, &gap, wal)) else {
        return Ok(None);
    };
    repository.note_gap_before(backup, &gap.last_segment).await?;
    Ok(Some(gap))
}

/// Forgets the `closed` gap, unless a later gap has replaced it.
pub(crate) fn forget(archiving: &Archiving, destination: &Destination, closed: &ArchiveGap) {
    archiving.gaps().retain(|repository, gap| repository != destination.name() || gap != closed);
}

pub(crate) fn open_gap(archiving: &Archiving, destination: &Destination) -> Option<ArchiveGap> {
    archiving.gaps().get(destination.name()).cloned()
}

fn closes(backup: &BackupInfo, gap: &ArchiveGap, wal: &OwnWal) -> bool {
    backup.archive.start.as_ref() > Some(&gap.last_segment) && !is_abandoned(backup, &wal.history, wal.size)
}

/// Whether a backup can be recovered to the leader's timeline, as far as `info` tells.
pub(crate) fn is_recoverable(backup: &BackupInfo, info: &Info, wal: &OwnWal) -> bool {
    info.has_wal_of(backup) && !is_abandoned(backup, &wal.history, wal.size)
}

/// The backup with which the restorable window begins: the oldest intact one that no closed gap follows.
pub(crate) fn window_start<'a>(info: &'a Info, wal: &OwnWal) -> Option<&'a BackupInfo> {
    usable_backups(info, wal).next()
}

/// The intact backups that no closed gap follows, the oldest first.
pub(super) fn usable_backups<'a>(
    info: &'a Info,
    wal: &OwnWal,
) -> impl DoubleEndedIterator<Item = &'a BackupInfo> {
    let backups = info.backups_after_last_gap().iter();
    backups.filter(move |backup| backup.error != Some(true) && is_recoverable(backup, info, wal))
}

/// Keeps only the latest gap of a repository, because a backup that closes it also closes all earlier gaps.
/// Returns whether `gaps` has changed.
fn merge_gap(gaps: &mut Gaps, repository: &str, gap: ArchiveGap) -> bool {
    let is_later = gaps.get(repository).is_none_or(|known| known.last_segment < gap.last_segment);
    if is_later {
        gaps.insert(repository.to_owned(), gap);
    }
    is_later
}

/// Writes the gaps to the volume, and returns whether that succeeded. A failure is only logged. The agent
/// records a gap before it drops unarchived WAL to free space, and a full volume must not prevent that drop.
async fn store(archiving: &Archiving) -> bool {
    let gaps = archiving.gaps().clone();
    if let Err(error) = archiving.gaps_file.write(gaps).await.map_err(anyhow::Error::new) {
        tracing::warn!(error = format!("{error:#}"), "cannot store the gaps of the archive");
        return false;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::fixtures::{backup, name, wal};

    #[test]
    fn the_window_begins_with_an_intact_backup_after_the_last_gap() {
        let made = |number: u64| {
            let mut made = backup(backup::BackupKind::Full, jiff::Timestamp::UNIX_EPOCH);
            (made.label, made.archive.start) = (number.to_string(), Some(name(1, number)));
            made
        };
        let archive = backup::ArchiveInfo { id: "17-1".to_owned(), min: Some(name(1, 2)), max: None };
        let mut info = Info { archive: vec![archive], backup: (1..=5).map(made).collect() };
        let start = |info: &Info| window_start(info, &wal(1, &[])).map(|backup| backup.label.clone());
        assert_eq!(start(&info).unwrap(), "2", "the WAL of the first backup is gone");
        info.backup[3].annotation = Some([("gap".to_owned(), name(1, 3))].into());
        assert_eq!(start(&info).unwrap(), "4");
        info.backup[3].error = Some(true);
        assert_eq!(start(&info).unwrap(), "5");
        assert_eq!(window_start(&info, &wal(2, &[(1, 0)])), None, "all are abandoned");
    }

    #[test]
    fn the_gaps_of_released_versions_are_read() {
        for sample in crate::samples::samples("archive-gaps") {
            let gaps: Gaps = crate::samples::assert_kept(&sample, &crate::samples::text(&sample));
            assert!(!gaps.is_empty());
        }
    }

    #[test]
    fn b7_a_backup_that_ends_after_the_fork_is_abandoned() {
        let made = backup(backup::BackupKind::Full, jiff::Timestamp::UNIX_EPOCH);
        let forked_at = |lsn| History::first().child(ha::Timeline(2), Lsn(lsn));
        let abandoned = |history| is_abandoned(&made, &history, SegmentSize::new(4 << 20).unwrap());
        assert_eq!([History::first(), forked_at(2), forked_at(1)].map(abandoned), [false, false, true]);
    }

    #[test]
    fn b5_only_a_backup_that_begins_after_the_last_missing_segment_closes_a_gap() {
        let gap = |number| ArchiveGap { last_segment: name(1, number), cause: GapCause::Dropped };
        let mut gaps = Gaps::new();
        assert!(merge_gap(&mut gaps, "main", gap(9)) && !merge_gap(&mut gaps, "main", gap(7)));
        for (start, is_closed) in
            [(name(1, 8), false), (name(1, 9), false), (name(1, 10), true), (name(2, 4), true)]
        {
            let mut made = backup(backup::BackupKind::Incremental, jiff::Timestamp::UNIX_EPOCH);
            made.archive.start = Some(start);
            assert_eq!(closes(&made, &gaps["main"], &wal(1, &[])), is_closed);
            assert!(!closes(&made, &gaps["main"], &wal(3, &[(1, 0)])), "it is abandoned");
        }
    }
}

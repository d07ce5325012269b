//! Remembers each gap (missing segments) in a WAL archive until it is closed. A gap is closed by a completed
//! backup that began after the gap (B5).
//!
//! A repository reports only its first and last segment, so a gap becomes invisible once a later segment is
//! archived. The leader therefore stores the gap on its volume before it archives more, and tells its peers.

use std::sync::Arc;
use std::time::Duration;

use api::{ArchiveGap, GapCause};
use backup::{BackupInfo, Info};
use ha::Lsn;
use postgres::durable::run_in_order;
use postgres::durable_file::DurableFile;
use postgres::timeline_history::History;
use postgres::wal::SegmentSize;

use crate::driver::archive_state::Gaps;
use crate::driver::archive_state::destination::Destination;
use crate::driver::context::Context;

/// Adds the gaps that an earlier agent process has stored on this volume.
pub(super) async fn load(context: &Context) {
    let file = gaps_file(context);
    match async { anyhow::Ok(run_in_order(move || file.load()).await??) }.await {
        Ok(stored) => {
            for (repository, gap) in stored.unwrap_or_default() {
                merge_gap(&mut context.archiving.gaps(), &repository, gap);
            }
        }
        Err(error) => tracing::warn!(error = format!("{error:#}"), "cannot read the gaps of the archive"),
    }
}

/// Writes the gaps to the volume whenever they change. A standby learns gaps from the leader, and must still
/// know them if all members restart and it becomes the leader.
pub(super) async fn keep_stored(context: Arc<Context>) {
    let mut stored = context.archiving.gaps().clone();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let gaps = context.archiving.gaps().clone();
        if gaps != stored && store(&context).await {
            stored = gaps;
        }
    }
}

/// Whether `backup` ends in WAL that a failover has discarded. Such a backup cannot be recovered to the
/// current timeline, so the cluster needs a new backup, just as it does after a gap (B7).
pub(in crate::driver) fn is_abandoned(backup: &BackupInfo, history: &History, size: SegmentSize) -> bool {
    let last = backup.archive.stop.as_deref().and_then(|name| size.parse_file_name(name));
    let Some(((timeline, _), end)) = last.zip(backup.lsn.stop.parse::<Lsn>().ok()) else { return false };
    timeline != history.timeline && history.fork_of(timeline).is_none_or(|fork| fork < end)
}

/// Records that a repository will never get this segment.
pub(super) async fn record(context: &Context, destination: &Destination, segment: &str, cause: GapCause) {
    let gap = ArchiveGap { last_segment: segment.to_owned(), cause };
    if merge_gap(&mut context.archiving.gaps(), destination.name(), gap) {
        tracing::warn!(repository = destination.name(), segment, ?cause, "the archive lacks a segment");
        destination.gap_found.notify_one();
        store(context).await;
    }
}

/// Forgets the repository's gap if a backup has closed it. Returns whether a gap remains.
pub(super) fn recheck_gap(context: &Context, destination: &Destination, info: &Info) -> bool {
    let mut gaps = context.archiving.gaps();
    gaps.retain(|repository, gap| repository != destination.name() || !is_closed(gap, info));
    gaps.contains_key(destination.name())
}

/// If segments are missing between the archive's newest segment (`last`) and the file to be pushed (`next`),
/// returns the name of the newest missing one.
pub(super) fn missing_before(next: &str, last: &str, size: SegmentSize) -> Option<String> {
    let ((timeline, next), (_, last)) = size.parse_file_name(next).zip(size.parse_file_name(last))?;
    (next > last + 1).then(|| size.file_name(timeline, Lsn((next - 1) * size.bytes())))
}

fn is_closed(gap: &ArchiveGap, info: &Info) -> bool {
    info.backup.iter().any(|backup| backup.archive.start.as_ref() > Some(&gap.last_segment))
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
async fn store(context: &Context) -> bool {
    let (file, gaps) = (gaps_file(context), context.archiving.gaps().clone());
    if let Err(error) = async { anyhow::Ok(run_in_order(move || file.store(&gaps)).await??) }.await {
        tracing::warn!(error = format!("{error:#}"), "cannot store the gaps of the archive");
        return false;
    }
    true
}

fn gaps_file(context: &Context) -> DurableFile<Gaps> {
    DurableFile::new(context.layout.state_directory().join("archive-gaps.json"))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::backup;
    use super::*;

    fn name(timeline: u32, number: u32) -> String {
        format!("{timeline:08X}00000000{number:08X}")
    }

    #[test]
    fn a_skipped_segment_is_a_gap_and_a_new_timeline_is_none() {
        let missing = |next: &str| missing_before(next, &name(1, 5), SegmentSize::new(4 << 20).unwrap());
        for next in [name(1, 2), name(1, 6), name(2, 5), name(2, 6), "00000002.history".to_owned()] {
            assert_eq!(missing(&next), None, "{next}");
        }
        assert_eq!(missing(&name(2, 9)), Some(name(2, 8)));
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
        for (start, closes) in
            [(name(1, 8), false), (name(1, 9), false), (name(1, 10), true), (name(2, 4), true)]
        {
            let mut made = backup(backup::BackupKind::Incremental, jiff::Timestamp::UNIX_EPOCH);
            made.archive.start = Some(start);
            assert_eq!(is_closed(&gaps["main"], &Info { backup: vec![made], ..Info::default() }), closes);
        }
    }
}

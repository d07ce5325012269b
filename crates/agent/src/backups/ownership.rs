//! Checks that only this cluster has written to its directory in a repository (B1).
//!
//! A copy of the volumes and the Lease has the same directory as its original, and so does a cluster that was
//! rolled back to a snapshot. Restores would follow whichever has the newer timeline, and each would expire the
//! other's WAL. What lies beyond a fork of the leader's history is not foreign: a failover leaves that behind.
//!
//! The leader stops at a foreign file, because a copy cannot tell itself from its original. It does not move
//! to a new directory unasked: restores that name the old one would silently lack all later writes.

use std::collections::BTreeSet;

use anyhow::Context as _;
use backup::{BackupInfo, Info, PgBackRest};
use ha::{Epoch, Lsn, Record, Timeline};
use postgres::wal::archiver::insert_position;
use postgres::wal::timeline_history::{self, History};

use super::wal::own_wal::OwnWal;
use crate::backups::BackupContext;
use crate::backups::archive_state::destination::Destination;

/// Key of a pgBackRest annotation on a backup. The value is the epoch in which the backup was made.
pub(super) const EPOCH_ANNOTATION: &str = "epoch";

#[derive(Debug, thiserror::Error)]
#[error(
    "this cluster's directory has the {kind} {name}, which this cluster has not written. Either a copy of its \
     volumes runs somewhere, or they were rolled back to a snapshot. Nothing is archived, backed up or removed \
     there any more. Set another prefix for this repository in spec.backup, in the original and in the copy, \
     wherever this is reported: each then begins a directory of its own with a full backup"
)]
pub(super) struct ForeignFile {
    kind: &'static str,
    name: String,
}

/// Fails with [`ForeignFile`] if somebody else has written to the directory. Returns the timelines whose
/// history files are archived.
pub(super) async fn check(
    context: &BackupContext,
    destination: &Destination,
    repository: &PgBackRest,
    info: &Info,
    wal: &OwnWal,
) -> anyhow::Result<BTreeSet<Timeline>> {
    let record = context.protocol.last_known_record().context("the record has not been read yet")?;
    let archived: BTreeSet<_> =
        repository.archived_timelines(info).await?.into_iter().map(Timeline).collect();
    // Reading the newest file is enough, because no leader adds a file after a foreign one.
    if let Some(newest) = archived.last() {
        let name = timeline_history::file_name(*newest);
        let history = History::parse(*newest, &repository.read_archived(info, &name).await?)?;
        if !is_own_history(&history, &wal.history, &record) {
            return Err(ForeignFile { kind: "timeline history file", name }.into());
        }
    }
    // Read this after `info`, so that it is beyond everything in `info` that this leader has written.
    let position = insert_position(&*context.server.session().await?).await?;
    if let Some(backup) = info.backup.iter().find(|it| !is_own_backup(it, wal, position, &record)) {
        return Err(ForeignFile { kind: "backup", name: backup.label.clone() }.into());
    }
    // A foreign segment stays foreign when this leader has written past it, until the archive is emptied.
    let Some(last) = info.last_segment() else { return Ok(archived) };
    let known = destination.state().foreign_segment.clone().filter(|known| known.as_str() <= last);
    let is_ahead = last >= wal.name(wal.size.segment(position)).as_str();
    match known.or_else(|| is_ahead.then(|| last.to_owned())) {
        Some(segment) => Err(found_segment(destination, segment).into()),
        None => Ok(archived),
    }
}

/// Remembers that somebody else has archived this segment. Only this member writes WAL on its timeline.
pub(super) fn found_segment(destination: &Destination, name: String) -> ForeignFile {
    destination.state().foreign_segment = Some(name.clone());
    ForeignFile { kind: "WAL segment", name }
}

/// Whether one of the cluster's terms can have written `archived`. `own` is the leader's history.
fn is_own_history(archived: &History, own: &History, record: &Record) -> bool {
    if archived.timeline >= own.timeline {
        return archived == own;
    }
    let is_ancestor = own.fork_of(archived.timeline).is_some();
    if is_ancestor && own.up_to(archived.timeline) == *archived {
        return true;
    }
    // The timeline may have been abandoned. Later terms count too: a file that one of them has planted forks
    // where that term does, and is archived if its number has no other file.
    let fork = archived.ancestors.last().map(|fork| fork.at);
    let mut terms = record.history.iter().filter(|term| term.timeline >= archived.timeline);
    let is_forgotten = record.history.first().is_none_or(|oldest| archived.timeline <= oldest.timeline);
    terms.any(|term| fork.is_some() && term.fork_lsn == fork) || (is_forgotten && !is_ancestor)
}

/// Whether one of the cluster's terms can have made `backup`. `position` is the end of the leader's WAL.
fn is_own_backup(backup: &BackupInfo, wal: &OwnWal, position: Lsn, record: &Record) -> bool {
    let first = backup.archive.start.as_deref().and_then(|name| wal.size.parse_file_name(name));
    let Some(((timeline, _), end)) = first.zip(backup.lsn.stop.parse::<Lsn>().ok()) else { return true };
    if (timeline, end) > (wal.history.timeline, position) {
        return false;
    }
    // The backups of earlier releases do not name their epoch.
    let epoch = backup.annotation.as_ref().and_then(|all| all.get(EPOCH_ANNOTATION)?.parse().ok());
    epoch.map(Epoch).is_none_or(|epoch| {
        let term = record.history.iter().rfind(|term| term.epoch == epoch);
        epoch <= record.epoch && term.is_none_or(|term| term.timeline == timeline)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::fixtures::{backup, name, record, wal};

    /// The cluster went from timeline 1 to 2. The winner of timeline 3 was replaced by a member that was still
    /// on timeline 2, as after a forced promotion.
    fn cluster() -> (OwnWal, Record) {
        (wal(4, &[(1, 100), (2, 200)]), record(&[(1, 100), (2, 300), (2, 200)]))
    }

    #[test]
    fn b1_a_history_file_is_foreign_unless_a_term_of_the_cluster_wrote_it() {
        let (own, mut record) = cluster();
        let is_own = |timeline, forks: &[(u32, u64)], record: &Record| {
            is_own_history(&wal(timeline, forks).history, &own.history, record)
        };
        for (timeline, forks, expected, what) in [
            (2, &[(1, 100)][..], true, "an ancestor"),
            (3, &[(1, 100), (2, 300)], true, "abandoned"),
            (3, &[(1, 100), (2, 200)], true, "planted"),
            (4, &[(1, 100), (2, 200)], true, "the leader's"),
            (2, &[(1, 108)], false, "another election for an ancestor's number"),
            (3, &[(1, 100), (2, 308)], false, "another election for an abandoned number"),
            (4, &[(1, 100), (2, 208)], false, "another election for the leader's number"),
            (5, &[(1, 100), (2, 200), (4, 400)], false, "a later election"),
        ] {
            assert_eq!(is_own(timeline, forks, &record), expected, "{what}");
        }
        record.history.drain(..3);
        assert!(is_own(3, &[(1, 100), (2, 300)], &record), "the record no longer has that term");
        assert!(!is_own(2, &[(1, 108)], &record), "the leader's history still tells");
    }

    #[test]
    fn b1_a_backup_is_foreign_unless_a_term_of_the_cluster_made_it() {
        let (own, record) = cluster();
        for (timeline, end, epoch, expected, what) in [
            (4, 500, Some(4), true, "the leader's"),
            (4, 500, None, true, "of an earlier release"),
            (2, 900, Some(2), true, "beyond a fork"),
            (3, 900, Some(3), true, "on an abandoned timeline"),
            (4, 900, Some(4), false, "beyond the leader's WAL"),
            (5, 500, None, false, "on a later timeline"),
            (4, 500, Some(5), false, "of a copy that went on with the same timeline"),
            (2, 150, Some(3), false, "of a copy that went on while the original elected"),
        ] {
            let mut made = backup(backup::BackupKind::Full, jiff::Timestamp::UNIX_EPOCH);
            (made.archive.start, made.lsn.stop) = (Some(name(timeline, 0)), Lsn(end).to_string());
            made.annotation = epoch.map(|it: u64| [(EPOCH_ANNOTATION.to_owned(), it.to_string())].into());
            assert_eq!(is_own_backup(&made, &own, Lsn(600), &record), expected, "{what}");
        }
    }
}

//! Describes a repository and its backups for the status of the PostgresCluster.

use api::backups::{RunningBackup, StoredBackup};
use api::{BackupType, Duration, LastBackup, RepositoryStatus};
use backup::{BackupInfo, BackupKind, Info};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::next_backup::{DueBackup, request_of};
use super::standby::STANDBY_ANNOTATION;
use super::wal::gaps;
use super::wal::own_wal::OwnWal;

/// Updates the status from the repository's contents. Call this only while no backup runs. `first` is the
/// backup with which the restorable window begins. An open gap keeps the end of the window where it is.
pub(super) fn update_status(
    info: &Info,
    wal: &OwnWal,
    first: Option<&BackupInfo>,
    has_gap: bool,
    status: &mut RepositoryStatus,
) {
    status.running = None;
    let last = info.last_backup();
    let is_abandoned = |backup: &BackupInfo| gaps::is_abandoned(backup, &wal.history, wal.size);
    if !has_gap || status.restorable_until.is_none() {
        let continued = info.backup.iter().rfind(|backup| !is_abandoned(backup));
        status.restorable_until = status.restorable_until.take().max(continued.and_then(restorable_from));
    }
    status.last_backup = last.and_then(|last| {
        Some(LastBackup {
            name: last.label.clone(),
            finished_at: time(last.timestamp.stop)?,
            size: signed(last.info.size),
            engine_version: last.backrest.version.clone(),
        })
    });
    status.restorable_from = first.and_then(restorable_from);
    let surplus = info.backup.len().saturating_sub(RepositoryStatus::MOST);
    status.backups =
        Some(info.backup.iter().skip(surplus).filter_map(|it| stored(it, is_abandoned(it))).collect());
}

pub(super) fn running(due: &DueBackup, percent: Option<u8>) -> RunningBackup {
    RunningBackup { kind: type_of(due.kind), percent: percent.map(i32::from), request: due.request.clone() }
}

fn stored(backup: &BackupInfo, abandoned: bool) -> Option<StoredBackup> {
    let took = backup.timestamp.stop.saturating_sub(backup.timestamp.start);
    Some(StoredBackup {
        name: backup.label.clone(),
        kind: type_of(backup.kind),
        started_at: time(backup.timestamp.start)?,
        duration: Duration::from_secs(u64::try_from(took).unwrap_or_default()),
        restorable_from: restorable_from(backup)?,
        size: signed(backup.info.size),
        stored_size: signed(backup.info.repository.delta),
        first_segment: backup.archive.start.clone(),
        last_segment: backup.archive.stop.clone(),
        damaged: backup.error == Some(true),
        abandoned,
        standby: backup.annotation.as_ref().and_then(|all| all.get(STANDBY_ANNOTATION)).cloned(),
        request: request_of(backup).cloned(),
    })
}

/// A backup can only be restored to a time after its end. pgBackRest rounds that end down, so add a second.
fn restorable_from(backup: &BackupInfo) -> Option<Time> {
    time(backup.timestamp.stop.saturating_add(1))
}

fn type_of(kind: BackupKind) -> BackupType {
    match kind {
        BackupKind::Full => BackupType::Full,
        BackupKind::Differential => BackupType::Differential,
        BackupKind::Incremental => BackupType::Incremental,
    }
}

fn time(seconds: i64) -> Option<Time> {
    Timestamp::from_second(seconds).ok().map(Time)
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::fixtures::{backup, wal};

    #[test]
    fn the_status_has_the_last_backups_and_the_earliest_time_that_can_be_restored() {
        let begin: Timestamp = "2026-12-24T00:00:00Z".parse().unwrap();
        let at = |hour: i64| Timestamp::from_second(begin.as_second() + hour * 3600).unwrap();
        let backups = (0..250).map(|hour| backup(BackupKind::Incremental, at(hour))).collect();
        let info = Info { backup: backups, ..Info::default() };
        let mut status = RepositoryStatus { restorable_until: Some(Time(at(9))), ..Default::default() };
        update_status(&info, &wal(1, &[]), info.backup.get(1), true, &mut status);
        assert_eq!(status.restorable_until, Some(Time(at(9))), "a gap is open");
        let shown = status.backups.unwrap();
        assert_eq!(shown.len(), RepositoryStatus::MOST);
        assert_eq!(shown.last().unwrap().name, status.last_backup.unwrap().name);
        assert_eq!(shown.last().unwrap().started_at, Time(at(249)));
        assert_eq!(shown[0].duration, Duration::from_secs(10));
        let earliest = status.restorable_from.unwrap().0;
        assert_eq!(earliest.to_string(), "2026-12-24T01:00:11Z");
        let mut status = RepositoryStatus::default();
        update_status(&Info::default(), &wal(1, &[]), None, false, &mut status);
        assert_eq!(status.backups, Some(Vec::new()), "known to be none");
    }

    #[test]
    fn an_abandoned_backup_is_marked_and_does_not_extend_the_window() {
        let info = Info { backup: vec![backup(BackupKind::Full, Timestamp::UNIX_EPOCH)], ..Info::default() };
        let mut status = RepositoryStatus::default();
        update_status(&info, &wal(2, &[(1, 1)]), None, false, &mut status);
        assert!(status.restorable_until.is_none() && status.backups.unwrap()[0].abandoned);
    }
}

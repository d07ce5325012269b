//! Judges whether a recovery has ended where the user asked it to.
//!
//! PostgreSQL takes the first file that it cannot get for the end of the WAL, and never finds a target time
//! that lies after the last commit (B6). So an early end is refused only with evidence of missing WAL.
//!
//! Segments are pushed several at once, so a leader that dies can leave a hole near the end of its archive.
//! Refusing such a hole would stop exactly the restores of busy clusters, and no WAL after it can be used
//! anyway.

use anyhow::{bail, ensure};
use api::{RestoreEnd, Restored};
use backup::{BackupInfo, Info};
use ha::{Lsn, Position};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::original::{OriginalPosition, OriginalReport};
use super::plan::RestorePlan;
use super::recovery::ReplayEnd;
use crate::backups::reading::lineage::end_of;

/// Fails if WAL is known to be missing before the target.
pub(super) fn judge(
    plan: &RestorePlan,
    info: &Info,
    end: &ReplayEnd,
    original: &OriginalReport,
) -> anyhow::Result<Restored> {
    let restored = |why, seconds_before_target| Restored {
        lsn: end.lsn.to_string(),
        last_commit: end.last_commit.map(Time),
        end: Some(why),
        seconds_before_target,
        unusable_databases: Vec::new(),
        collation_change: None,
        missing_modules: None,
        cluster_uid: None,
        later_cluster_uid: None,
        missing_segment: unfinished_push(plan, end).filter(|_| why != RestoreEnd::Target),
        abandoned_timelines: Vec::new(),
        later_timeline: None,
        doubtful_repository: None,
        deactivated_cron_jobs: Vec::new(),
        proof: None,
        verified_in_rehearsal: false,
        unconfirmed_by: match original {
            OriginalReport::Silent { name } if why == RestoreEnd::EndOfArchive => Some(name.clone()),
            _ => None,
        },
    };
    let wanted = plan.target.lsn.as_ref().map(|lsn| lsn.parse::<Lsn>()).transpose()?;
    if let Some(original) = original.position() {
        ensure_same_history(end, original)?;
    }
    if (end.is_target_found && plan.has_target()) || wanted.is_some_and(|wanted| has_all_before(end, wanted))
    {
        return Ok(restored(RestoreEnd::Target, None));
    }
    if let Some(evidence) = find_missing_wal(plan, info, end, original) {
        let commit = end.last_commit.map(|time| format!(", whose last commit was at {time}"));
        bail!(
            "{evidence}, so only the data up to {lsn} can be restored{}; if the missing WAL cannot be brought back, set bootstrap.restore.target to {}",
            commit.unwrap_or_default(),
            plan.advised_target(end.lsn),
            lsn = end.lsn
        );
    }
    ensure!(wanted.is_none(), "bootstrap.restore.target.lsn: the archive ends before it, at {}", end.lsn);
    let Some(target) = plan.target.time.as_ref().map(|time| time.0.as_second()) else {
        return Ok(restored(RestoreEnd::EndOfArchive, None));
    };
    // A backup that began after the target shows that the WAL up to the target is complete, if the replay has
    // passed its end. A position on another branch of the history shows nothing.
    let is_replayed = |stop: Position| stop.lsn <= end.lsn && end.history.contains(stop);
    let is_later =
        |backup: &BackupInfo| backup.timestamp.start > target && end_of(backup).is_ok_and(is_replayed);
    if original.position().is_some() || info.backup.iter().any(is_later) {
        return Ok(restored(RestoreEnd::Target, None));
    }
    let known = end.last_commit.map(jiff::Timestamp::as_second).max(Some(plan.backup.timestamp.stop));
    Ok(restored(RestoreEnd::BeforeTarget, known.map(|known| (target - known).max(1))))
}

/// Whether the data is known to be complete, whatever another repository has.
pub(super) fn is_confirmed(restored: &Restored, original: &OriginalReport) -> bool {
    restored.end == Some(RestoreEnd::Target) || original.position().is_some()
}

/// The segment at which the replay has ended, if the original was lost while it pushed that and later ones.
fn unfinished_push(plan: &RestorePlan, end: &ReplayEnd) -> Option<String> {
    let missing = end.missing.clone()?;
    let (_, number) = end.size.parse_file_name(&missing)?;
    let is_hole = Some(&missing) < plan.last_segment.as_ref() && plan.is_at_the_end(number, end.size);
    (is_hole && number <= end.size.segment(end.lsn) + 1).then_some(missing)
}

/// Whether every record that ends before `wanted` was replayed. The last record of a segment may continue in the
/// next one, so a replay of the whole segment can end before the segment does.
fn has_all_before(end: &ReplayEnd, wanted: Lsn) -> bool {
    end.lsn >= wanted || (wanted == end.size.start(wanted) && end.lsn.0 + end.size.bytes() > wanted.0)
}

/// Fails if the replay has left the history of the original, as after a copy of its volumes has archived.
fn ensure_same_history(end: &ReplayEnd, original: &OriginalPosition) -> anyhow::Result<()> {
    let OriginalPosition { name, lsn, segment } = original;
    let Some((timeline, _)) = end.size.parse_file_name(segment) else { return Ok(()) };
    let replayed = end.history.timeline;
    ensure!(
        replayed <= timeline || end.history.fork_of(timeline).is_some_and(|fork| fork >= *lsn),
        "the newest archived timeline {replayed} does not continue {name}, which is on timeline {timeline}: set bootstrap.restore.target.timeline to the one that you want"
    );
    Ok(())
}

fn find_missing_wal(
    plan: &RestorePlan,
    info: &Info,
    end: &ReplayEnd,
    original: &OriginalReport,
) -> Option<String> {
    if let Some(file) = &end.unreadable {
        return Some(format!("the archived file {} cannot be read ({})", file.name, file.error));
    }
    let segment = |name: Option<&str>| end.size.parse_file_name(name?);
    // If the recovery has ended at the first byte of the last segment, nothing of that segment was read.
    let is_archive_longer =
        segment(plan.last_segment.as_deref()).is_some_and(|(_, last)| end.lsn.0 <= last * end.size.bytes());
    let has_later_backup = info.backup.iter().any(|backup| {
        let timeline = segment(backup.archive.stop.as_deref()).map(|(timeline, _)| timeline.0);
        timeline == Some(plan.timeline) && ends_after(backup, end.lsn)
    });
    if (is_archive_longer && unfinished_push(plan, end).is_none()) || has_later_backup {
        return Some(format!("the archive lacks the WAL after {}, although it has later WAL", end.lsn));
    }
    let OriginalPosition { name, lsn, segment: last } = match original {
        OriginalReport::Nothing | OriginalReport::Silent { .. } => return None,
        OriginalReport::Failure { name, problem } => {
            return Some(format!(
                "{name} may have WAL that is not archived (start it if it is stopped, and correct its backups), because it reports: {problem}"
            ));
        }
        OriginalReport::Position(position) => position,
    };
    let (timeline, _) = segment(Some(last))?;
    ((end.history.timeline, end.lsn) < (timeline, *lsn)).then(|| {
        format!("{name} has written up to {lsn} on timeline {timeline}, but its archive ends earlier (start it if it is stopped, and see its condition BackupHealthy)")
    })
}

fn ends_after(backup: &BackupInfo, lsn: Lsn) -> bool {
    !backup.lsn.stop.parse::<Lsn>().is_ok_and(|stop| stop <= lsn)
}

#[cfg(test)]
mod tests {
    use api::RestoreTarget;
    use ha::Timeline;
    use jiff::Timestamp;
    use postgres::wal::SegmentSize;
    use postgres::wal::timeline_history::History;

    use super::*;
    use crate::bootstrap::restore::plan::tests::{at, info, lsn, original, plan};
    use crate::bootstrap::restore::wal_fetch::UnreadableFile;

    const GAP: u64 = 0x0700_0100;
    const END: u64 = 0x0900_0100;

    fn ended(lsn: u64, is_target_found: bool) -> ReplayEnd {
        ReplayEnd {
            lsn: Lsn(lsn),
            last_commit: Timestamp::from_second(2400).ok(),
            is_target_found,
            unreadable: None,
            missing: None,
            history: History::first().child(Timeline(4), Lsn(0x0100_0000)),
            size: SegmentSize::new(16 << 20).unwrap(),
        }
    }

    fn verdict(target: RestoreTarget, end: &ReplayEnd, written: Option<u64>) -> Result<RestoreEnd, String> {
        let report = written.map(original).map_or(OriginalReport::Nothing, OriginalReport::Position);
        let judged = judge(&plan(target).unwrap(), &info(), end, &report);
        judged.map(|restored| restored.end.unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_gap_in_the_archive_is_not_mistaken_for_its_end() {
        let latest = |lsn| verdict(RestoreTarget::default(), &ended(lsn, true), None);
        assert_eq!(latest(END), Ok(RestoreEnd::EndOfArchive));
        assert!(latest(0x0A00_0000).is_ok(), "the whole last file");
        assert!(latest(0x0900_0000).is_err(), "nothing of the last file");
        let refused = latest(GAP).unwrap_err();
        assert!(refused.ends_with("to {lsn: 0/7000100}"), "{refused}");
        // The target that the error suggests is accepted.
        assert_eq!(verdict(lsn("0/7000100"), &ended(GAP, false), None), Ok(RestoreEnd::Target));
        assert!(verdict(lsn("0/8000000"), &ended(GAP, false), None).is_ok(), "a record spans that position");
        assert!(verdict(lsn("0/8000028"), &ended(GAP, false), None).is_err());
        assert!(verdict(lsn("0/8000000"), &ended(0x0700_0000, false), None).is_err());
        assert!(verdict(lsn("0/B000000"), &ended(END, false), None).is_err());
        assert_eq!(
            verdict(at(3000), &ended(GAP, true), None),
            Ok(RestoreEnd::Target),
            "it lies before the gap"
        );
        assert!(verdict(at(3000), &ended(GAP, false), None).is_err());
    }

    #[test]
    fn a_push_that_did_not_finish_ends_the_restore_with_a_warning() {
        let segment = |number: u64| format!("00000004{number:016X}");
        let judged = |last, original: &OriginalReport| {
            let plan =
                RestorePlan { last_segment: Some(segment(last)), ..plan(RestoreTarget::default()).unwrap() };
            let end = ReplayEnd { missing: Some(segment(0xA)), ..ended(END, true) };
            judge(&plan, &info(), &end, original).map(|restored| restored.missing_segment).ok()
        };
        assert_eq!(judged(9, &OriginalReport::Nothing), Some(None), "the end of the archive");
        assert_eq!(judged(0x29, &OriginalReport::Nothing), Some(Some(segment(0xA))));
        assert_eq!(judged(0x2A, &OriginalReport::Nothing), None, "too far from the end");
        assert_eq!(judged(0xB, &OriginalReport::Position(original(0x0B00_0100))), None, "the original runs");
    }

    #[test]
    fn b6_a_time_after_the_last_commit_is_reached_only_if_something_shows_it() {
        let unknown =
            judge(&plan(at(3000)).unwrap(), &info(), &ended(END, false), &OriginalReport::Nothing).unwrap();
        assert_eq!((unknown.end, unknown.seconds_before_target), (Some(RestoreEnd::BeforeTarget), Some(600)));
        assert_eq!(verdict(at(3000), &ended(END, false), Some(END)), Ok(RestoreEnd::Target), "the original");
    }

    #[test]
    fn a_later_backup_shows_that_a_time_is_reached_only_on_the_replayed_history() {
        for (timeline, expected) in
            [(4, RestoreEnd::Target), (5, RestoreEnd::BeforeTarget), (1, RestoreEnd::BeforeTarget)]
        {
            let mut info = info();
            info.backup[1].archive.stop = Some(format!("{timeline:08X}0000000000000005"));
            let judged = judge(&plan(at(1500)).unwrap(), &info, &ended(END, false), &OriginalReport::Nothing);
            assert_eq!(judged.unwrap().end, Some(expected), "timeline {timeline}");
        }
    }

    #[test]
    fn wal_that_the_original_has_not_archived_is_missing() {
        for (target, is_found) in [(at(3000), false), (RestoreTarget::default(), true)] {
            let refused = verdict(target, &ended(END, is_found), Some(0x0B00_0100)).unwrap_err();
            assert!(refused.starts_with("pg has written up to 0/B000100"), "{refused}");
        }
        assert_eq!(verdict(at(3000), &ended(END, true), Some(0x0B00_0100)), Ok(RestoreEnd::Target));
    }

    #[test]
    fn an_original_that_only_reports_a_failure_is_evidence_too() {
        let report = OriginalReport::Failure { name: "pg".to_owned(), problem: "no bucket".to_owned() };
        let judged =
            |target, is_found| judge(&plan(target).unwrap(), &info(), &ended(END, is_found), &report);
        assert!(judged(RestoreTarget::default(), true).unwrap_err().to_string().contains("no bucket"));
        assert!(judged(at(3000), false).is_err());
        assert!(judged(at(3000), true).is_ok() && judged(lsn("0/9000100"), false).is_ok());
    }

    #[test]
    fn a_timeline_that_has_left_the_original_behind_is_refused() {
        let forked_at = |lsn| {
            let end = ended(END, true);
            let end = ReplayEnd { history: end.history.child(Timeline(5), Lsn(lsn)), ..end };
            verdict(at(3000), &end, Some(GAP))
        };
        assert_eq!(forked_at(GAP), Ok(RestoreEnd::Target), "a failover after the answer");
        assert!(forked_at(GAP - 8).unwrap_err().contains("target.timeline"));
    }

    #[test]
    fn an_unreadable_file_is_not_the_end_of_the_archive() {
        let unreadable = Some(UnreadableFile { name: "a".to_owned(), error: "damaged".to_owned() });
        let end = ReplayEnd { unreadable, ..ended(END, true) };
        let refused = verdict(RestoreTarget::default(), &end, None).unwrap_err();
        assert!(refused.starts_with("the archived file a cannot be read (damaged)"), "{refused}");
    }

    #[test]
    fn the_advised_target_keeps_the_chosen_timeline() {
        let target = RestoreTarget { timeline: Some(4), ..RestoreTarget::default() };
        let refused = verdict(target, &ended(GAP, true), None).unwrap_err();
        assert!(refused.ends_with("to {lsn: 0/7000100, timeline: 4}"), "{refused}");
    }
}

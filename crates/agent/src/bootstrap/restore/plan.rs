//! Chooses the backup and the timeline of a restore.

use anyhow::{Context as _, ensure};
use api::{Restore, RestoreTarget};
use backup::{BackupInfo, Info};
use ha::Lsn;
use jiff::Timestamp;
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::History;

use super::original::OriginalPosition;
use crate::backups::wal::transfers::MAX_AT_ONCE;

/// The choices that are made before anything is copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RestorePlan {
    pub(super) backup: BackupInfo,
    /// The value of `recovery_target_timeline`, never `latest`. PostgreSQL's search for the latest timeline
    /// stops at the first missing history file, and the archived timeline numbers can have gaps (B2).
    pub(super) timeline: u32,
    pub(super) target: RestoreTarget,
    /// File name of the last archived segment of `timeline`. [`super::timelines::complete_plan`] looks it up for
    /// an earlier timeline than the newest.
    pub(super) last_segment: Option<String>,
    /// The history of `timeline`. `None` until that function has read it.
    pub(super) history: Option<History>,
}

impl RestorePlan {
    pub(super) fn new(info: &Info, wanted: &Restore, now: Timestamp) -> anyhow::Result<Self> {
        let target = wanted.target.clone().unwrap_or_default();
        let newest = info.newest_timeline().context("the repository has no archive of this cluster")?;
        let timeline = target.timeline.unwrap_or(newest);
        ensure!(timeline <= newest, "target.timeline: the newest archived timeline is {newest}");
        if let Some(time) = &target.time {
            ensure!(time.0 <= now, "target.time is in the future; now it is {now}");
        }
        let backup = choose_backup(info, wanted, &target, timeline)?.clone();
        let last_segment = info.last_segment().filter(|_| timeline == newest).map(str::to_owned);
        Ok(Self { backup, timeline, target, last_segment, history: None })
    }

    /// Returns PostgreSQL's recovery parameters, except `restore_command`.
    pub(super) fn parameters(&self) -> Vec<String> {
        let RestoreTarget { time, lsn, xid, name, immediate, exclusive, timeline: _ } = &self.target;
        let mut parameters = vec![format!("recovery_target_timeline={}", self.timeline)];
        let mut add = |parameter: &str, value: Option<String>| {
            parameters.extend(value.map(|value| format!("{parameter}={value}")));
        };
        // Use `+00` instead of `Z`: PostgreSQL parses this parameter before it knows time zone names.
        let time = time.as_ref().map(|time| time.0.strftime("%Y-%m-%d %H:%M:%S%.6f+00").to_string());
        add("recovery_target_time", time);
        add("recovery_target_lsn", lsn.clone());
        add("recovery_target_xid", xid.clone());
        add("recovery_target_name", name.clone());
        add("recovery_target", immediate.then(|| "immediate".to_owned()));
        add("recovery_target_inclusive", exclusive.then(|| "off".to_owned()));
        // By default the server would pause at the target.
        add("recovery_target_action", Some("promote".to_owned()));
        parameters
    }

    /// Whether the restore can succeed even if the archive ends before PostgreSQL finds the target. For
    /// example, PostgreSQL never finds a target time that lies after the last commit of an idle cluster (B6).
    pub(super) fn may_end_with_the_archive(&self) -> bool {
        self.target.time.is_some() || self.target.lsn.is_some()
    }

    /// If the recovery must wait until the original has archived `file`, returns where that segment begins.
    pub(super) fn awaits(&self, file: &str, original: &OriginalPosition, size: SegmentSize) -> Option<Lsn> {
        let (timeline, number) = size.parse_file_name(file)?;
        let start = size.start_of(number);
        let is_expected = timeline.0 == self.timeline
            && self.is_at_the_end(number, size)
            && file <= original.segment.as_str();
        let target = self.target.lsn.as_ref().and_then(|lsn| lsn.parse::<Lsn>().ok());
        (is_expected && target.is_none_or(|target| target > start)).then_some(start)
    }

    /// Whether this segment lies after the archive, or so near its end that its push may not have finished.
    pub(super) fn is_at_the_end(&self, number: u64, size: SegmentSize) -> bool {
        let last = self.last_segment.as_deref().and_then(|last| size.parse_file_name(last));
        last.is_some_and(|(_, last)| number + MAX_AT_ONCE > last)
    }

    /// Whether `file` is a segment that the followed timeline does not continue. PostgreSQL asks for such a file
    /// if the right one is missing, and would then replay past the fork (B7).
    pub(super) fn is_abandoned(&self, file: &str, size: SegmentSize) -> bool {
        let segment = self.history.as_ref().zip(size.parse_file_name(file));
        segment.is_some_and(|(history, (_, number))| history.segment_name(number, size) != file)
    }

    /// The YAML of a target that ends this restore at `lsn`.
    pub(super) fn advised_target(&self, lsn: Lsn) -> String {
        format!("{{{}}}", self.position_fields(lsn))
    }

    /// The YAML of a target that ends this restore before the record at `lsn`.
    pub(super) fn advised_target_before(&self, lsn: Lsn) -> String {
        format!("{{{}, exclusive: true}}", self.position_fields(lsn))
    }

    /// Without the user's timeline, the same LSN would restore the data of the newest one.
    fn position_fields(&self, lsn: Lsn) -> String {
        match self.target.timeline {
            Some(timeline) => format!("lsn: {lsn}, timeline: {timeline}"),
            None => format!("lsn: {lsn}"),
        }
    }

    pub(super) fn has_target(&self) -> bool {
        let RestoreTarget { time, lsn, xid, name, immediate, .. } = &self.target;
        time.is_some() || lsn.is_some() || xid.is_some() || name.is_some() || *immediate
    }
}

/// Returns the backup that the spec names, or else the newest one that ends before the target time or LSN.
/// A target that is a transaction ID or a restore point does not affect the choice.
fn choose_backup<'a>(
    info: &'a Info,
    wanted: &Restore,
    target: &RestoreTarget,
    timeline: u32,
) -> anyhow::Result<&'a BackupInfo> {
    let first = info.backup.first().context("the repository has no backup of this cluster")?;
    if let Some(name) = &wanted.backup {
        let labels: Vec<&str> = info.backup.iter().map(|backup| backup.label.as_str()).collect();
        let named = info.backup.iter().find(|backup| backup.label == *name);
        let named = named.with_context(|| {
            format!("backup: there is no {name}; the repository has {}", labels.join(", "))
        })?;
        ensure_ends_before(named, target)?;
        return Ok(named);
    }
    // A backup with damaged pages would fail the checksum verification, so it is the last choice.
    let (damaged, intact): (Vec<_>, Vec<_>) = info.backup.iter().rev().partition(|it| it.error == Some(true));
    // Skip backups of later timelines. The name of a backup's first segment begins with its timeline.
    let next_timeline = format!("{:08X}", timeline.saturating_add(1));
    let is_reachable =
        |backup: &&BackupInfo| backup.archive.start.as_ref().is_none_or(|first| *first < next_timeline);
    let mut latest_first = intact.into_iter().chain(damaged).filter(is_reachable);
    if let Some(time) = &target.time {
        // The backup must end before the target. `<=` would be wrong: `stop` is rounded down to the second.
        let chosen = latest_first.find(|backup| backup.timestamp.stop < time.0.as_second());
        let earliest = Timestamp::from_second(first.timestamp.stop.saturating_add(1))?;
        return chosen
            .with_context(|| format!("target.time: the earliest time that can be restored is {earliest}"));
    }
    if let Some(lsn) = &target.lsn {
        let lsn: Lsn = lsn.parse()?;
        let end = |backup: &BackupInfo| backup.lsn.stop.parse::<Lsn>();
        let chosen = latest_first.find(|backup| end(backup).is_ok_and(|end| end <= lsn));
        return chosen.with_context(|| {
            format!("target.lsn: the earliest position that can be restored is {}", first.lsn.stop)
        });
    }
    Ok(latest_first.next().unwrap_or(first))
}

/// PostgreSQL notices a backup that ends after the target only if a transaction committed while it ran.
fn ensure_ends_before(backup: &BackupInfo, target: &RestoreTarget) -> anyhow::Result<()> {
    const ADVICE: &str = "remove backup, name an earlier one, or choose a later target";
    let label = &backup.label;
    if let Some(time) = &target.time {
        let earliest = Timestamp::from_second(backup.timestamp.stop.saturating_add(1))?;
        ensure!(
            earliest <= time.0,
            "target.time: the earliest time that the backup {label} can restore is {earliest}; {ADVICE}"
        );
    }
    if let Some(lsn) = &target.lsn {
        let earliest: Lsn = backup.lsn.stop.parse()?;
        ensure!(
            earliest <= lsn.parse::<Lsn>()?,
            "target.lsn: the earliest position that the backup {label} can restore is {earliest}; {ADVICE}"
        );
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use backup::{ArchiveInfo, BackupKind, LsnRange, PgBackRestVersion, Range, Sizes, Stored, Timestamps};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    use super::*;

    const NOW: i64 = 1_000_000;

    pub(in super::super) fn info() -> Info {
        let backup = |label: &str, stop, lsn: &str| BackupInfo {
            label: label.to_owned(),
            kind: BackupKind::Full,
            archive: Range::default(),
            timestamp: Timestamps { start: stop - 9, stop },
            lsn: LsnRange { start: "0/1".to_owned(), stop: lsn.to_owned() },
            error: None,
            info: Sizes { size: 1, repository: Stored { delta: 1 } },
            backrest: PgBackRestVersion { version: "2.60.0".to_owned() },
            annotation: None,
        };
        Info {
            archive: vec![ArchiveInfo {
                id: "17-1".to_owned(),
                min: Some("000000010000000000000001".to_owned()),
                max: Some("000000040000000000000009".to_owned()),
            }],
            backup: vec![backup("one", 1000, "0/2000100"), backup("two", 2000, "0/5000100")],
        }
    }

    pub(in super::super) fn plan(target: RestoreTarget) -> Result<RestorePlan, String> {
        let wanted = Restore { backup: None, target: Some(target), ..Restore::default() };
        RestorePlan::new(&info(), &wanted, Timestamp::from_second(NOW).unwrap())
            .map_err(|error| format!("{error:#}"))
    }

    pub(in super::super) fn at(second: i64) -> RestoreTarget {
        RestoreTarget {
            time: Some(MicroTime(Timestamp::from_second(second).unwrap())),
            ..RestoreTarget::default()
        }
    }

    pub(in super::super) fn lsn(lsn: &str) -> RestoreTarget {
        RestoreTarget { lsn: Some(lsn.to_owned()), ..RestoreTarget::default() }
    }

    pub(in super::super) fn original(lsn: u64) -> OriginalPosition {
        let segment = format!("0000000400000000{:08X}", lsn >> 24);
        OriginalPosition { name: "pg".to_owned(), lsn: Lsn(lsn), segment }
    }

    #[test]
    fn b2_the_newest_timeline_is_followed_to_every_target() {
        for target in [at(1500), lsn("0/3000000"), RestoreTarget::default()] {
            let plan = plan(target).unwrap();
            assert_eq!(plan.timeline, 4);
            assert_eq!(plan.parameters()[0], "recovery_target_timeline=4");
        }
        let earlier = RestoreTarget { timeline: Some(2), ..RestoreTarget::default() };
        assert_eq!(plan(earlier).unwrap().timeline, 2);
        let later = RestoreTarget { timeline: Some(5), ..RestoreTarget::default() };
        assert_eq!(plan(later).unwrap_err(), "target.timeline: the newest archived timeline is 4");
    }

    #[test]
    fn a_target_time_has_a_numeric_utc_offset() {
        let parameters = plan(at(1500)).unwrap().parameters();
        assert_eq!(parameters[1], "recovery_target_time=1970-01-01 00:25:00.000000+00");
    }

    #[test]
    fn a_restore_begins_with_the_last_backup_before_its_target() {
        let chosen = |target| plan(target).map(|plan| plan.backup.label);
        assert_eq!(chosen(at(1500)).as_deref(), Ok("one"));
        assert_eq!(chosen(at(2000)).as_deref(), Ok("one"), "it may have ended later within this second");
        assert_eq!(chosen(at(2001)).as_deref(), Ok("two"));
        assert_eq!(chosen(lsn("0/5000000")).as_deref(), Ok("one"));
        assert_eq!(chosen(lsn("0/5000100")).as_deref(), Ok("two"));
        assert_eq!(chosen(RestoreTarget::default()).as_deref(), Ok("two"));
    }

    #[test]
    fn a_target_outside_of_the_window_is_refused_with_the_window() {
        assert_eq!(
            plan(at(900)).unwrap_err(),
            "target.time: the earliest time that can be restored is 1970-01-01T00:16:41Z"
        );
        assert!(plan(at(NOW + 1)).unwrap_err().starts_with("target.time is in the future; now it is "));
        assert_eq!(
            plan(lsn("0/100")).unwrap_err(),
            "target.lsn: the earliest position that can be restored is 0/2000100"
        );
        let wanted = Restore { backup: Some("three".to_owned()), target: None, ..Restore::default() };
        let refused = RestorePlan::new(&info(), &wanted, Timestamp::from_second(NOW).unwrap()).unwrap_err();
        assert_eq!(refused.to_string(), "backup: there is no three; the repository has one, two");
    }

    #[test]
    fn a_damaged_backup_is_the_last_choice() {
        let (mut info, wanted) = (info(), serde_json::from_str(r#"{"repository": "main"}"#).unwrap());
        for (damaged, chosen) in [(1, "one"), (0, "two")] {
            info.backup[damaged].error = Some(true);
            assert_eq!(choose_backup(&info, &wanted, &RestoreTarget::default(), 4).unwrap().label, chosen);
        }
    }

    #[test]
    fn a_backup_of_a_later_timeline_is_not_chosen() {
        let mut info = info();
        info.backup[1].archive.start = Some("000000020000000000000005".to_owned());
        for (timeline, chosen) in [(1, "one"), (2, "two")] {
            let backup =
                choose_backup(&info, &Restore::default(), &RestoreTarget::default(), timeline).unwrap();
            assert_eq!(backup.label, chosen);
        }
    }

    #[test]
    fn only_segments_that_the_original_has_written_and_the_target_needs_are_awaited() {
        let size = SegmentSize::new(16 << 20).unwrap();
        let original = original(0x0B00_0100);
        let awaits =
            |target, file| plan(target).unwrap().awaits(file, &original, size).map(|lsn| lsn.0 >> 24);
        for (file, start) in [
            ("000000040000000000000008", Some(8)),
            ("00000004000000000000000A", Some(0xA)),
            ("00000004000000000000000B", Some(0xB)),
            ("00000004000000000000000C", None),
            ("00000003000000000000000A", None),
            ("00000005.history", None),
        ] {
            assert_eq!(awaits(at(3000), file), start, "{file}");
        }
        assert_eq!(awaits(lsn("0/A000000"), "00000004000000000000000A"), None);
        assert_eq!(awaits(lsn("0/A000028"), "00000004000000000000000A"), Some(0xA));
        let last_segment = Some("000000040000000000000028".to_owned());
        let longer = RestorePlan { last_segment, ..plan(at(3000)).unwrap() };
        assert_eq!(longer.awaits("000000040000000000000008", &original, size), None, "no push is that late");
    }

    #[test]
    fn a_named_backup_must_end_before_the_target() {
        let wanted = Restore { backup: Some("two".to_owned()), ..Restore::default() };
        let refusal = |target| choose_backup(&info(), &wanted, &target, 4).err().map(|it| it.to_string());
        assert!(refusal(at(1500)).unwrap().contains("target.time"));
        assert!(refusal(at(2000)).is_some(), "it may have ended later within this second");
        assert!(refusal(lsn("0/5000000")).unwrap().contains("target.lsn"));
        assert_eq!([at(2001), lsn("0/5000100"), RestoreTarget::default()].map(refusal), [None, None, None]);
    }

    #[test]
    fn b7_a_missing_segment_is_not_replaced_by_that_of_the_abandoned_timeline() {
        let history = Some(History::first().child(ha::Timeline(4), Lsn(0x0700_0100)));
        let plan = RestorePlan { history, ..plan(RestoreTarget::default()).unwrap() };
        let files = [
            "000000010000000000000006",
            "000000010000000000000007",
            "000000040000000000000007",
            "00000004.history",
        ];
        let size = SegmentSize::new(16 << 20).unwrap();
        assert_eq!(files.map(|file| plan.is_abandoned(file, size)), [false, true, false, false]);
    }
}

//! Asks one store what it holds of a tenure and of its ancestors.

use backup::{BackupInfo, Info, PgBackRest};
use ha::site::{StartNotice, Tenure};
use ha::{Lsn, Position, Timeline};
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::{self, History};

/// The furthest segment in a store.
#[derive(Debug, Clone)]
pub(crate) struct LastSegment {
    pub(crate) name: String,
    pub(crate) owner: Tenure,
    /// Where the owner's WAL was left, if it is an ancestor.
    pub(crate) fork: Option<Position>,
    /// In seconds since 1970.
    pub(crate) archived_at: Option<i64>,
}

impl LastSegment {
    /// How far the feed could get with it. An ancestor counts only below the segment of its fork.
    pub(crate) fn end(&self, size: SegmentSize) -> Option<Position> {
        let (timeline, number) = size.parse_file_name(&self.name)?;
        let end = size.start_of(number + 1);
        Some(Position { timeline, lsn: self.fork.map_or(end, |fork| end.min(size.start(fork.lsn))) })
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ListedBackup {
    pub(crate) owner: Tenure,
    pub(crate) info: BackupInfo,
    pub(crate) begin: Lsn,
    pub(crate) end: Position,
}

/// What a restore needs to know of a store.
#[derive(Debug, Clone, Default)]
pub(crate) struct Contents {
    pub(crate) history: Option<History>,
    /// Some of them may lie on a timeline that the history has abandoned.
    pub(crate) backups: Vec<ListedBackup>,
    /// Why a part is missing. The rest still counts, and another store may supply that part.
    pub(crate) error: Option<String>,
}

/// The tenure and its ancestors, the newest first, each with the position at which it was left.
fn lineage(start: &StartNotice) -> Vec<(&Tenure, Option<Position>)> {
    let earlier = start.ancestors.iter().rev().map(|it| (&it.tenure, Some(it.fork)));
    [(&start.tenure, None)].into_iter().chain(earlier).collect()
}

fn directory_of(root: &PgBackRest, tenure: &Tenure) -> PgBackRest {
    root.below(&tenure.directory().to_string())
}

/// Needs only listings, so no damaged file hides the answer. Calls `on_answer` after each of them.
pub(crate) async fn read_last_segment(
    root: &PgBackRest,
    start: &StartNotice,
    on_answer: impl Fn(),
) -> anyhow::Result<Option<LastSegment>> {
    let info = Info::of_major(start.tenure.major);
    for (owner, fork) in lineage(start) {
        let archive = directory_of(root, owner);
        let mut directories = archive.segment_directories(&info).await?;
        directories.retain(|name| fork.is_none_or(|fork| Timeline::of_wal_file(name) <= Some(fork.timeline)));
        on_answer();
        while let Some(directory) = directories.pop_last() {
            if let Some((name, file)) = archive.segments_beside(&info, &directory).await?.pop_last() {
                return Ok(Some(LastSegment {
                    name,
                    owner: owner.clone(),
                    fork,
                    archived_at: file.archived_at,
                }));
            }
            on_answer();
        }
    }
    Ok(None)
}

pub(crate) async fn read_contents(root: &PgBackRest, start: &StartNotice) -> Contents {
    let mut contents = Contents::default();
    match read_history(root, start, None).await {
        Ok(history) => contents.history = history,
        Err(error) => contents.error = Some(format!("{error:#}")),
    }
    for (owner, fork) in lineage(start) {
        match directory_of(root, owner).info().await {
            Ok(info) => contents.backups.extend(intact_backups(&info, fork).filter_map(|(backup, end)| {
                let begin = backup.lsn.start.parse().ok()?;
                Some(ListedBackup { owner: owner.clone(), info: backup.clone(), begin, end })
            })),
            Err(error) => contents.error = Some(error.to_string()),
        }
    }
    contents
}

/// The backups that end by `limit`, the newest first, each with its end.
fn intact_backups(info: &Info, limit: Option<Position>) -> impl Iterator<Item = (&BackupInfo, Position)> {
    let intact = info.backup.iter().rev().filter(move |it| it.error != Some(true) && info.has_wal_of(it));
    intact.filter_map(move |backup| {
        let timeline = Timeline::of_wal_file(backup.archive.stop.as_ref()?)?;
        let end = Position { timeline, lsn: backup.lsn.stop.parse().ok()? };
        limit.is_none_or(|limit| end <= limit).then_some((backup, end))
    })
}

/// The newest intact backup that `history` continues, and its end.
pub(crate) fn last_backup_in<'a>(
    info: &'a Info,
    history: &History,
    limit: Option<Position>,
) -> Option<(&'a BackupInfo, Position)> {
    intact_backups(info, limit).find(|(_, end)| history.contains(*end))
}

/// The store's newest history of the tenure, or else that of its fork. `None` unless it is newer than
/// `known`.
pub(crate) async fn read_history(
    root: &PgBackRest,
    start: &StartNotice,
    known: Option<Timeline>,
) -> anyhow::Result<Option<History>> {
    let info = Info::of_major(start.tenure.major);
    let archived = directory_of(root, &start.tenure).archived_timelines(&info).await?;
    let newest = archived.last().copied().map(Timeline);
    let timeline = newest.max(start.fork().map(|fork| fork.timeline)).unwrap_or(Timeline(1));
    if Some(timeline) <= known {
        return Ok(None);
    }
    if timeline == Timeline(1) {
        return Ok(Some(History::first()));
    }
    let owner =
        start.ancestors.iter().find(|it| timeline <= it.fork.timeline).map_or(&start.tenure, |it| &it.tenure);
    let text = directory_of(root, owner).read_archived(&info, &timeline_history::file_name(timeline)).await?;
    let history = History::parse(timeline, &text)?;
    // An emptied file would make every copy look diverged.
    anyhow::ensure!(!history.ancestors.is_empty(), "the history of timeline {timeline} is empty");
    Ok(Some(history))
}

//! Compares the timeline that a restore follows with the others in the archive.
//!
//! A forced promotion or an asynchronous failover abandons WAL that may already be archived. PostgreSQL
//! replays one history and says nothing about the others, although they may have the data that the user is
//! looking for.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use api::Restored;
use backup::Info;
use ha::{Lsn, Position, Timeline};
use postgres::Layout;
use postgres::files::binaries::Binaries;
use postgres::files::off_thread;
use postgres::verification::dropped_database::WalSearch;
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::{self, History};

use super::plan::RestorePlan;
use super::recovery::ReplayEnd;
use crate::backups::reading::lineage::end_of;
use crate::backups::reading::source::Source;

/// A new leader commits before it admits clients, so its first commit lies within this many segments.
const SEARCHED_SEGMENTS: u64 = 2;

/// Adds what `info` does not tell about the plan's timeline.
pub(super) async fn complete_plan(
    source: &Source<'_>,
    info: &Info,
    mut plan: RestorePlan,
) -> anyhow::Result<RestorePlan> {
    let timeline = plan.timeline;
    plan.history = Some(read_history(source, info, Timeline(timeline)).await?);
    if plan.last_segment.is_none() {
        let list = || source.repository.last_segments(info, timeline..=timeline);
        plan.last_segment = source.read_through_outages(list).await?.remove(&timeline);
    }
    // A skipped timeline has a history file too. Its restore would succeed with the data from before the fork.
    let is_in_earlier_directory = source.earlier_with(Timeline(timeline)).is_some();
    ensure!(
        plan.last_segment.is_some() || is_in_earlier_directory || plan.target.timeline.is_none(),
        "target.timeline: the archive has no WAL of timeline {timeline}, which a failover may have skipped; choose \
         another timeline, or remove the field"
    );
    Ok(plan)
}

/// Whether the plan's timeline descends from its backup. pgBackRest checks less: it looks only at the start
/// of the backup, and takes the positions of a history file literally (B10).
pub(super) fn continues_backup(plan: &RestorePlan) -> anyhow::Result<bool> {
    let end = end_of(&plan.backup)?;
    Ok(plan.history.as_ref().is_some_and(|history| history.contains(end)))
}

/// A newer timeline than the replayed one, if the replay has gone past its fork. A restore cannot follow a
/// timeline of which only the history file is archived.
pub(super) async fn find_later(
    source: &Source<'_>,
    info: &Info,
    end: &ReplayEnd,
) -> anyhow::Result<Option<i64>> {
    let mut archived = source.read_through_outages(|| source.repository.archived_timelines(info)).await?;
    let replayed = Position { timeline: end.history.timeline, lsn: end.lsn };
    let Some(newest) = archived.pop_last().filter(|newest| *newest > replayed.timeline.0) else {
        return Ok(None);
    };
    let history = read_history(source, info, Timeline(newest)).await?;
    // The target may lie before the replayed timeline begins.
    let ancestor = end.history.ancestors.iter().find(|fork| end.lsn <= fork.at);
    let reached = ancestor.map_or(replayed, |fork| Position { timeline: fork.timeline, lsn: end.lsn });
    Ok((!history.contains(reached)).then_some(newest.into()))
}

/// The timelines whose abandoned WAL may hold the target time, newest first. That is so if the replay has
/// reached the fork at which they were abandoned, and no commit after it.
pub(super) async fn find_abandoned(
    layout: &Layout,
    binaries: &Binaries,
    source: &Source<'_>,
    info: &Info,
    plan: &RestorePlan,
    end: &ReplayEnd,
) -> anyhow::Result<Vec<i64>> {
    let mut found = Vec::new();
    let first = end_of(&plan.backup)?.timeline.0;
    if plan.target.time.is_none() || first == plan.timeline {
        return Ok(found);
    }
    let list = || source.last_segments(info, first..=plan.timeline);
    let last_segments = source.read_through_outages(list).await?;
    let directory = layout.unfinished_data();
    let search = WalSearch { binaries, directory, timeline: end.history.timeline, segment: end.size };
    for (timeline, fork) in list_abandoned(&end.history, &last_segments, end.size) {
        if fork > end.lsn {
            continue;
        }
        let has_commit = has_commit_after(&search, source, fork, end).await.unwrap_or_else(|error| {
            // The data is restored, so a failed search only leaves the doubt.
            tracing::warn!(error = format!("{error:#}"), "cannot search the WAL after a failover");
            false
        });
        if has_commit || found.len() == Restored::MAX_ABANDONED_TIMELINES {
            break;
        }
        found.push(timeline.into());
    }
    let directory = search.directory;
    off_thread::remove_tree(directory).await?;
    Ok(found)
}

/// The timelines that have archived WAL outside of `history`, newest first. Each comes with the position in
/// `history` at which a later leader went on without that WAL.
fn list_abandoned(
    history: &History,
    last_segments: &BTreeMap<u32, String>,
    size: SegmentSize,
) -> Vec<(u32, Lsn)> {
    let earlier = last_segments.range(..history.timeline.0).rev();
    let abandoned = earlier.filter_map(|(timeline, last)| {
        let fork = history.ancestors.iter().rfind(|fork| fork.timeline.0 <= *timeline)?;
        // Names sort by timeline first, so this also holds for every timeline that the history has skipped.
        (*last >= size.file_name(fork.timeline, fork.at)).then_some((*timeline, fork.at))
    });
    abandoned.collect()
}

/// Fetches the replayed segments after `fork` again, because PostgreSQL has removed them.
async fn has_commit_after(
    search: &WalSearch<'_>,
    source: &Source<'_>,
    fork: Lsn,
    end: &ReplayEnd,
) -> anyhow::Result<bool> {
    let size = end.size;
    let to = end.lsn.min(Lsn(size.start(fork).0 + SEARCHED_SEGMENTS * size.bytes()));
    if to <= fork {
        return Ok(false);
    }
    tokio::fs::create_dir_all(&search.directory).await?;
    for number in size.segment(fork)..to.0.div_ceil(size.bytes()) {
        let file = end.history.segment_name(number, size);
        let path = search.directory.join(size.file_name(search.timeline, size.start_of(number)));
        ensure!(source.fetch(&file, &path).await?, "the archive no longer has {file}");
    }
    Ok(search.has_commit(fork, to).await?)
}

async fn read_history(source: &Source<'_>, info: &Info, timeline: Timeline) -> anyhow::Result<History> {
    if timeline == Timeline(1) {
        return Ok(History::first());
    }
    let file = timeline_history::file_name(timeline);
    let text = source.read_through_outages(|| source.repository.read_archived(info, &file)).await;
    Ok(History::parse(timeline, &text.with_context(|| format!("the archived file {file} cannot be read"))?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_is_abandoned_from_the_segment_of_a_fork_on_and_on_skipped_timelines() {
        let size = SegmentSize::new(16 << 20).unwrap();
        let history =
            History::first().child(Timeline(2), Lsn(0x0500_0100)).child(Timeline(4), Lsn(0x0800_0000));
        let list = |ends: &[(u32, u64)]| {
            let names = ends.iter().map(|(timeline, last)| (*timeline, format!("{timeline:08X}{last:016X}")));
            list_abandoned(&history, &names.collect(), size)
        };
        assert_eq!(list(&[(1, 4), (2, 7), (4, 9)]), [], "failovers without a loss");
        assert_eq!(list(&[(1, 5), (2, 8)]), [(2, Lsn(0x0800_0000)), (1, Lsn(0x0500_0100))]);
        assert_eq!(list(&[(2, 7), (3, 6)]), [(3, Lsn(0x0800_0000))]);
    }
}

//! Keeps the timeline history files in the archive. No restore works without the file of its timeline.
//!
//! pgBackRest replaces an archived history file without a word, so check the directory's ownership first.

use std::collections::BTreeSet;

use backup::{Info, PgBackRest};
use ha::Timeline;
use postgres::Layout;
use postgres::wal::timeline_history::file_name;

use super::own_wal::OwnWal;

/// Pushes the files that are not `archived`, from the leader's timeline back to the one on which the archive begins.
/// pgBackRest removes older ones when a backup expires.
///
/// That includes the planted files of skipped timelines, because PostgreSQL's search for the latest timeline stops
/// at a missing file (B2). A planted file must not replace the real one of a former leader, so the leader's own file
/// goes first: a former leader that sees it fails its check of the ownership, and pushes no history.
pub(crate) async fn push_missing(
    layout: &Layout,
    repository: &PgBackRest,
    info: &Info,
    wal: &OwnWal,
    archived: &BTreeSet<Timeline>,
) -> anyhow::Result<()> {
    let own = wal.history.timeline;
    let oldest = info.first_segment().and_then(|first| wal.size.parse_file_name(first));
    let oldest = oldest.map_or(own, |(timeline, _)| timeline);
    if own >= oldest && !archived.contains(&own) {
        push(layout, repository, own).await?;
    }
    let earlier = (oldest.0.max(2)..own.0).map(Timeline);
    for timeline in earlier.filter(|timeline| !archived.contains(timeline)) {
        // A former leader may have pushed its file since `archived` was listed.
        if has_file(layout, timeline).await?
            && !repository.archived_timelines(info).await?.contains(&timeline.0)
        {
            push(layout, repository, timeline).await?;
        }
    }
    Ok(())
}

/// Writes the file of the leader's timeline again, for the backup that begins. A lifecycle rule that removes
/// files by age then keeps it as long as the backup. pgBackRest itself renews its info files with each backup.
pub(crate) async fn renew(layout: &Layout, repository: &PgBackRest, wal: &OwnWal) -> anyhow::Result<()> {
    push(layout, repository, wal.history.timeline).await
}

async fn push(layout: &Layout, repository: &PgBackRest, timeline: Timeline) -> anyhow::Result<()> {
    if has_file(layout, timeline).await? {
        repository.push(&layout.wal().join(file_name(timeline))).await?;
    }
    Ok(())
}

/// Timeline 1 has no file, and a restored cluster may lack those of its original.
async fn has_file(layout: &Layout, timeline: Timeline) -> std::io::Result<bool> {
    tokio::fs::try_exists(layout.wal().join(file_name(timeline))).await
}

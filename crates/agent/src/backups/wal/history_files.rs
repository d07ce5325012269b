//! Keeps the timeline history files in the archive. No restore works without the file of its timeline.
//!
//! pgBackRest replaces an archived history file without a word, so check the directory's ownership first.

use std::collections::BTreeSet;

use backup::{Info, PgBackRest};
use ha::Timeline;
use postgres::Layout;
use postgres::wal::timeline_history::file_name;

use super::own_wal::OwnWal;

/// Pushes the files of the leader's history that are not `archived`, back to the timeline on which the archive
/// begins. pgBackRest removes older ones when a backup expires.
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
    for timeline in wal.history.ancestors.iter().map(|fork| fork.timeline).chain([own]) {
        if timeline >= oldest && !archived.contains(&timeline) {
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
    let file = layout.wal().join(file_name(timeline));
    // Timeline 1 has no file, and a restored cluster may lack those of its original.
    if tokio::fs::try_exists(&file).await? {
        repository.push(&file).await?;
    }
    Ok(())
}

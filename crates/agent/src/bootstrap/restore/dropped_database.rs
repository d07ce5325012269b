//! Finds the position before a `DROP DATABASE` within which the recovery has ended. The module of the same name
//! in the crate `postgres` explains how that happens.

use anyhow::{Context as _, ensure};
use ha::{Lsn, Timeline};
use postgres::files::binaries::Binaries;
use postgres::files::off_thread;
use postgres::verification::dropped_database::{InvalidDatabase, WalSearch, list_invalid};

use super::plan::RestorePlan;
use super::recovery::ReplayEnd;
use crate::backups::reading::source::Source;
use crate::member::Member;

/// A drop lasts for one checkpoint. A database that became invalid more WAL ago was unusable in the original.
const MAX_SEARCHED_BYTES: u64 = 4 << 30;

/// Returns the position at which the same commits are restored and no database is being dropped, or `None` if
/// that is so at `end`. Fails with that position if commits lie after it, because only the user can choose.
pub(super) async fn find_position(
    member: &Member,
    binaries: &Binaries,
    source: &Source<'_>,
    plan: &RestorePlan,
    end: &ReplayEnd,
) -> anyhow::Result<Option<Lsn>> {
    let invalid = list_invalid(&*member.server.session().await?).await?;
    if invalid.is_empty() {
        return Ok(None);
    }
    member.act_progress.note("looking for the position before DROP DATABASE", 0, None);
    let directory = member.server.layout.unfinished_data();
    tokio::fs::create_dir_all(&directory).await?;
    let search = WalSearch { binaries, directory, timeline: Timeline(plan.timeline), segment: end.size };
    let found = search_backwards(&search, source, invalid, plan.backup.lsn.stop.parse()?, end).await;
    let directory = search.directory;
    off_thread::remove_tree(directory).await?;
    let Some(Mark { database, lsn, precedes_commit }) = found? else { return Ok(None) };
    // A user who asks for a position, or for everything, has chosen those commits.
    if precedes_commit && (plan.target.lsn.is_some() || !plan.has_target()) {
        return Ok(None);
    }
    ensure!(!precedes_commit, "{}", describe_choice(plan, &database, lsn, end.lsn));
    Ok(Some(lsn))
}

fn describe_choice(plan: &RestorePlan, database: &str, mark: Lsn, end: Lsn) -> String {
    format!(
        "the database {database} is unusable at the target, because DROP DATABASE had begun: \
         to get it back, set bootstrap.restore.target to {}; to go without it, set it to {}",
        plan.advised_target_before(mark),
        plan.advised_target_before(end)
    )
}

/// The WAL record that has marked a database as invalid.
struct Mark {
    database: String,
    lsn: Lsn,
    /// Whether a restored commit lies after the record.
    precedes_commit: bool,
}

/// Fetches the replayed segments again, newest first, because PostgreSQL has removed them. Returns the last mark.
async fn search_backwards(
    search: &WalSearch<'_>,
    source: &Source<'_>,
    invalid: Vec<InvalidDatabase>,
    earliest: Lsn,
    end: &ReplayEnd,
) -> anyhow::Result<Option<Mark>> {
    let (size, mut precedes_commit) = (end.size, false);
    let earliest = earliest.max(Lsn(end.lsn.0.saturating_sub(MAX_SEARCHED_BYTES)));
    let path = |lsn| search.directory.join(size.file_name(search.timeline, lsn));
    for number in (size.segment(earliest)..=size.segment(Lsn(end.lsn.0 - 1))).rev() {
        let start = size.start_of(number);
        let file = end.history.segment_name(number, size);
        ensure!(source.fetch(&file, &path(start)).await?, "the archive no longer has {file}");
        // Read on into the next segment, because a record may end there.
        let beyond = Lsn(start.0 + 2 * size.bytes());
        let (from, to) = (start.max(earliest), beyond.min(end.lsn));
        if from >= to {
            continue;
        }
        let mut marks = Vec::new();
        for database in &invalid {
            let mark = search.find_mark(database, from, to).await.context("cannot search the WAL")?;
            marks.extend(mark.map(|lsn| (lsn, database.name.clone())));
        }
        let mark = marks.into_iter().max();
        precedes_commit |= search.has_commit(mark.as_ref().map_or(from, |(lsn, _)| *lsn), to).await?;
        if let Some((lsn, database)) = mark {
            return Ok(Some(Mark { database, lsn, precedes_commit }));
        }
        let searched = path(Lsn(start.0 + size.bytes()));
        off_thread::remove(searched).await?;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use api::RestoreTarget;

    use super::*;
    use crate::bootstrap::restore::plan::tests::{at, plan};

    #[test]
    fn both_advised_targets_keep_the_chosen_timeline() {
        let plan = plan(RestoreTarget { timeline: Some(2), ..at(1500) }).unwrap();
        let advice = describe_choice(&plan, "shop", Lsn(0x10), Lsn(0x20));
        assert!(advice.contains("{lsn: 0/10, timeline: 2, exclusive: true}; to go without"), "{advice}");
        assert!(advice.ends_with("{lsn: 0/20, timeline: 2, exclusive: true}"), "{advice}");
    }
}

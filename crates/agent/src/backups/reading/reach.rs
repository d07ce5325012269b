//! Compares how far restores of one directory get in several repositories.
//!
//! The last segment does not tell, because a repository that was away for long lacks the WAL of that time.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use api::Repository;

use super::survey::{self, Found, Survey};
use crate::backups::{BackupContext, open};

/// The greater one restores more. Among equals, an archive without a gap wins, because a gap can fail a restore.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reach {
    /// The last segment that follows the last backup without a gap.
    segment: Option<String>,
    is_whole: bool,
}

/// The best copy of the directory `uid`, if it is better than that in `repository`, which ends with `last_segment`.
pub(crate) async fn find_better<'s, 'a>(
    context: &BackupContext,
    survey: &'s Survey<'a>,
    repository: &Repository,
    uid: &str,
    last_segment: Option<&str>,
) -> Option<Found<'s, 'a>> {
    let mut others: Vec<Found<'s, 'a>> = survey.all().collect();
    others.retain(|it| it.directory.uid == uid && it.directory.last_backup.is_some());
    others.retain(|it| it.contents.repository.name != repository.name);
    if others.is_empty() {
        return None;
    }
    let mut furthest = estimate(context, repository, uid, last_segment).await;
    let mut better = None;
    for other in others {
        let last = other.directory.last_segment.as_deref();
        let reach = estimate(context, other.contents.repository, uid, last).await;
        if reach > furthest {
            furthest = reach;
            better = Some(other);
        }
    }
    better
}

/// Assumes no gap if it cannot tell. The replay still notices one.
async fn estimate(context: &BackupContext, repository: &Repository, uid: &str, last: Option<&str>) -> Reach {
    let Some(last) = last else { return Reach { segment: None, is_whole: true } };
    let answer = tokio::time::timeout(survey::TIMEOUT, Box::pin(read(context, repository, uid, last))).await;
    answer.unwrap_or_else(|elapsed| Err(elapsed.into())).unwrap_or_else(|error| {
        let error = format!("{error:#}");
        tracing::warn!(repository = repository.name, error, "the archive was not searched for gaps");
        Reach { segment: Some(last.to_owned()), is_whole: true }
    })
}

async fn read(
    context: &BackupContext,
    repository: &Repository,
    uid: &str,
    last: &str,
) -> anyhow::Result<Reach> {
    let files = open(context, repository, Some(uid), &survey::subdirectory_of(repository)).await?;
    let info = files.info().await?;
    let first = info.last_backup().and_then(|backup| backup.archive.start.as_deref());
    let first = first.context("the directory has no backup")?;
    let mut segments = BTreeSet::new();
    for directory in files.segment_directories(&info).await? {
        if directory.as_str() >= first || first.starts_with(directory.as_str()) {
            segments.extend(files.archived_beside(&info, &directory).await?);
        }
    }
    follow(&segments, first, last).context("a segment's name is not valid")
}

/// Goes from the segment `first` towards `last`, over all timelines between them.
fn follow(segments: &BTreeSet<String>, first: &str, last: &str) -> Option<Reach> {
    let (start, end) = (place_of(first)?, place_of(last)?);
    let between = segments.iter().map(String::as_str).filter(|name| (first..=last).contains(name));
    let places: BTreeMap<_, _> = between.filter_map(|name| Some((place_of(name)?, name))).collect();
    let (mut place, mut reached) = (start, None);
    while place <= end {
        let Some(name) = places.get(&place) else {
            return Some(Reach { segment: reached.map(str::to_owned), is_whole: false });
        };
        reached = Some(*name);
        let (high, low) = (place.0, place.1 + 1);
        // The size of a segment is not known here, but 4 GiB hold a power of two of them.
        let wraps = low.is_power_of_two()
            && high < end.0
            && places.range((high, low)..(high + 1, 0)).next().is_none();
        place = if wraps { (high + 1, 0) } else { (high, low) };
    }
    Some(Reach { segment: Some(last.to_owned()), is_whole: true })
}

/// The two numbers after the timeline in a segment's name.
fn place_of(segment: &str) -> Option<(u64, u64)> {
    let number = |from: usize| u64::from_str_radix(segment.get(from..from + 8)?, 16).ok();
    Some((number(8)?, number(16)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each segment is `timeline.high.low`, and the backup begins with the first.
    fn reach(archive: &str) -> Reach {
        let names: Vec<String> = archive.split(' ').map(name).collect();
        follow(&names.iter().cloned().collect(), &names[0], names.last().unwrap()).unwrap()
    }

    fn name(segment: &str) -> String {
        segment.split('.').map(|part| format!("{part:0>8}")).collect::<Vec<_>>().concat()
    }

    #[test]
    fn a_restore_gets_as_far_as_the_first_gap() {
        for (archive, segment, is_whole) in [
            ("1.0.3 1.0.4 1.0.5", "1.0.5", true),
            ("1.0.3 1.0.4 1.0.9", "1.0.4", false),
            ("1.0.FE 1.0.FF 1.1.0", "1.1.0", true),
            ("1.0.FD 1.0.FE 1.1.0", "1.0.FE", false),
            ("1.0.FF 1.1.1", "1.0.FF", false),
            ("1.0.7 1.0.FF 1.1.0", "1.0.7", false),
            ("1.0.3 1.0.4 1.0.9 2.0.4 2.0.5", "2.0.5", true),
            ("1.0.3 2.0.5", "1.0.3", false),
        ] {
            assert_eq!(reach(archive), Reach { segment: Some(name(segment)), is_whole }, "{archive}");
        }
    }

    #[test]
    fn wal_after_a_gap_does_not_count() {
        assert!(reach("1.0.3 1.0.4") > reach("1.0.3 1.0.9"));
        assert!(reach("1.0.3 1.0.4") > reach("1.0.3 1.0.4 1.0.9"));
        assert!(reach("1.0.3 1.0.4") < reach("1.0.3 1.0.4 1.0.5 1.0.9"));
    }
}

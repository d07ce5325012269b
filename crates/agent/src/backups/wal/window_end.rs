//! Carries the end of each restorable window over a failover or a restart.
//!
//! A repository tells which segments it has, but not until when they reach. So the leader tells its peers the end
//! that it reports, and all store it. Without it, a new leader could vouch only for the last backup.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::gaps;
use super::own_wal::OwnWal;
use crate::backups::archive_state::Archiving;
use crate::backups::archive_state::destination::Destination;
use crate::peers::WindowEnd;

/// Adds the ends that an earlier agent process has stored on this volume.
pub(crate) async fn load(archiving: &Archiving) {
    match archiving.window_ends_file.read().await.map_err(anyhow::Error::new) {
        Ok(stored) => {
            for (repository, end) in stored.unwrap_or_default() {
                archiving.window_ends.lock().entry(repository).or_insert(end);
            }
        }
        Err(error) => {
            tracing::warn!(error = format!("{error:#}"), "cannot read the end of the restorable window");
        }
    }
}

/// Writes the ends to the volume whenever they change. After a failure, an earlier end stays, which is still true.
pub(crate) async fn keep_stored(archiving: &Archiving) {
    let mut stored = std::collections::BTreeMap::new();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let ends = archiving.window_ends.lock().clone();
        if ends == stored {
            continue;
        }
        stored.clone_from(&ends);
        if let Err(error) = archiving.window_ends_file.write(ends).await.map_err(anyhow::Error::new) {
            tracing::warn!(error = format!("{error:#}"), "cannot store the end of the restorable window");
        }
    }
}

/// Reports the known end again, if it still holds. `last` is the last archived segment of the leader's history.
pub(super) fn adopt(archiving: &Archiving, destination: &Destination, wal: &OwnWal, last: Option<u64>) {
    let Some(end) = archiving.window_ends.lock().get(destination.name()).cloned() else { return };
    if !is_archived(&end, wal, last) || gaps::open_gap(archiving, destination).is_some() {
        return;
    }
    let (status, until) = (&mut destination.state().status, Some(Time(end.until)));
    if until > status.restorable_until {
        (status.restorable_until, status.last_segment) = (until, Some(end.segment));
    }
}

fn is_archived(end: &WindowEnd, wal: &OwnWal, last: Option<u64>) -> bool {
    wal.number(&end.segment).is_some_and(|number| Some(number) <= last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::fixtures::{SEGMENT, name, wal};
    use crate::samples::{assert_kept, files_below, text};

    #[test]
    fn released_ends_are_read() {
        let mut samples = files_below("volumes");
        samples.retain(|file| file.ends_with("window-ends.json"));
        assert!(!samples.is_empty());
        for sample in samples {
            assert_kept::<std::collections::BTreeMap<String, WindowEnd>>(&sample, &text(&sample));
        }
    }

    #[test]
    fn an_end_holds_only_within_the_leaders_history_and_archive() {
        let wal = wal(2, &[(1, 5 * SEGMENT + 100)]);
        let holds = |segment, last| {
            is_archived(&WindowEnd { segment, until: jiff::Timestamp::UNIX_EPOCH }, &wal, last)
        };
        assert!(holds(name(1, 4), Some(4)));
        assert!(!holds(name(1, 5), Some(9)), "the failover has discarded the end of this segment");
        assert!(!holds(name(1, 4), Some(3)) && !holds(name(1, 4), None), "the archive has lost it");
    }
}

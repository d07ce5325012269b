//! Finds the directory that had a backup at `bootstrap.restore.repositoryAsOf`, or says why none had.

use anyhow::{bail, ensure};
use api::Restore;
use backup::{BackupTraces, PgBackRest};
use jiff::Timestamp;

use crate::backups::reading::directories::{self, Owner};

/// How the beginning of a backup is written in its label.
const LABEL_TIME: &str = "%Y%m%d-%H%M%S";
/// A failure is explained from this many directories, because each takes two requests.
const MAX_EXAMINED: usize = 20;

/// `parent` reads the versions of `time`.
pub(super) async fn find_directory(
    parent: &PgBackRest,
    restore: &Restore,
    owner: Owner<'_>,
    time: Timestamp,
) -> anyhow::Result<String> {
    let now = Timestamp::now();
    // The repository of a future time would change while it is read.
    ensure!(time <= now, "repositoryAsOf is in the future; now it is {now:.0}");
    let candidates = if let Some(uid) = &restore.cluster_uid {
        if parent.below(uid).last_backup_label().await?.is_some() {
            return Ok(uid.clone());
        }
        vec![uid.clone()]
    } else {
        // The store also lists directories that were created later, or deleted earlier.
        let mut all = directories::read_all(parent, owner).await?;
        all.retain(|directory| directory.last_backup.is_some());
        match all.as_slice() {
            [] => directories::list(parent).await?,
            [only] => return Ok(only.uid.clone()),
            _ => bail!(
                "set bootstrap.restore.clusterUid to one of the clusters that the repository had at {time:.0}: {}",
                directories::describe(&all, owner)
            ),
        }
    };
    let mut then = BackupTraces::default();
    for uid in candidates.iter().take(MAX_EXAMINED) {
        let directory = parent.below(uid);
        let traces = directory.backup_traces().await?;
        then.beginnings.extend(traces.beginnings);
        then.has_list |= traces.has_list;
        then.is_unversioned |= directory.as_of(Some(now)).backup_traces().await?.is_unversioned;
    }
    bail!("repositoryAsOf: {}", explain(&then, time))
}

fn explain(traces: &BackupTraces, time: Timestamp) -> String {
    let parse = |text: &String| jiff::civil::DateTime::strptime(LABEL_TIME, text).ok();
    let first = traces.beginnings.iter().min();
    let last = traces.beginnings.iter().max();
    if traces.is_unversioned {
        return "the bucket keeps no versions, so its earlier state is lost; remove repositoryAsOf to restore \
            what it has now"
            .to_owned();
    }
    let Some((began, latest)) = first.and_then(parse).zip(last.and_then(parse)) else {
        return "there is no trace of a backup at any time, so the bucket keeps no versions, or they have expired; \
            also check the bucket, its prefix and clusterUid"
            .to_owned();
    };
    let is_early = traces.has_list || first >= Some(&time.strftime(LABEL_TIME).to_string());
    let why = if is_early {
        format!("{time:.0} is before its first backup had ended; choose a later time")
    } else {
        format!(
            "at {time:.0} its files had already been deleted, or their versions have expired; choose an earlier time"
        )
    };
    format!(
        "the repository had no backup then: {why}. The first backup began at {began}Z, and the last at {latest}Z"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_for_a_missing_backup_is_told_apart() {
        let beginnings = vec!["20261224-150000".to_owned(), "20261225-150000".to_owned()];
        let traces = BackupTraces { beginnings, ..BackupTraces::default() };
        for (traces, time, words) in [
            (traces.clone(), "2026-12-24T14:00:00Z", "before its first backup had ended"),
            (BackupTraces { has_list: true, ..traces.clone() }, "2026-12-24T15:01:00Z", "before its first"),
            (traces.clone(), "2026-12-26T00:00:00Z", "had already been deleted"),
            (
                traces.clone(),
                "2026-12-26T00:00:00Z",
                "at 2026-12-24T15:00:00Z, and the last at 2026-12-25T15:00:00Z",
            ),
            (BackupTraces { is_unversioned: true, ..traces }, "2026-12-24T14:00:00Z", "keeps no versions"),
            (BackupTraces::default(), "2026-12-24T14:00:00Z", "keeps no versions"),
        ] {
            let text = explain(&traces, time.parse().unwrap());
            assert!(text.contains(words), "{text}");
        }
    }
}

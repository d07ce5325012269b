//! Judges whether the backups can bring back the data that a cluster has now, and for how long that is known.

use anyhow::{Context as _, Result, bail, ensure};
use api::health::Kind;
use api::{BackupStatus, PostgresCluster, RepositoryStatus, Restore};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

use super::journal::{Journal, Present};
use super::source::target_time;
use crate::members;

/// After a longer interruption, the repository may have lost what was seen there.
const CHECK_HOLDS: SignedDuration = SignedDuration::from_mins(15);
pub(super) const OR_GIVE_UP: &str =
    "or pass --allow-data-loss, which gives up what the backups lack; see docs/go-back-in-time.md";

pub(super) fn report_of(cluster: &PostgresCluster) -> Option<&BackupStatus> {
    cluster.status.as_ref()?.leader.backup.as_ref()
}

fn is_whole(repository: &RepositoryStatus) -> bool {
    repository.restorable_from.is_some() && repository.gap.is_none()
}

/// Fails if the status already shows that a stop could not save the present data.
pub(super) fn ensure_savable(cluster: &PostgresCluster) -> Result<()> {
    let name = cluster.name_any();
    ensure_running(cluster)?;
    if !members::accepts_writes(cluster) {
        let why = cluster.condition(Kind::Ready).map_or("it has no status", |it| &it.message);
        bail!(
            "{name} accepts no writes ({why}), so it cannot archive its present data; repair it, {OR_GIVE_UP}"
        );
    }
    let mut reports = report_of(cluster).into_iter().flat_map(|it| &it.repositories);
    ensure!(
        reports.any(|it| is_whole(it) && it.problem.is_none()),
        "no repository has a backup and all WAL of {name}, so its present data would be lost; repair what its condition BackupHealthy names, {OR_GIVE_UP}"
    );
    Ok(())
}

/// Only a stopping primary looks at the store, so the report of an earlier stop may no longer be true.
pub(super) fn ensure_running(cluster: &PostgresCluster) -> Result<()> {
    ensure!(
        cluster.spec.instances > 0,
        "{0} is stopped, so nobody can check that its backups still have its data; start it with `kubectl matriarch start {0}`, {OR_GIVE_UP}",
        cluster.name_any()
    );
    Ok(())
}

/// Finds the repository that can bring back all that a stopped cluster has. `epoch` is that of its record.
pub(super) fn find(cluster: &PostgresCluster, restore: &Restore, epoch: u64) -> Result<Present> {
    let name = cluster.name_any();
    let stop = cluster.current_stop().filter(|stop| u64::try_from(stop.epoch) == Ok(epoch));
    let stop = stop.with_context(|| {
        format!(
            "the last primary of {name} has not reported that it archived all WAL; try again, {OR_GIVE_UP}"
        )
    })?;
    ensure!(
        target_time(restore).is_none_or(|time| time <= stop.wal_end.covers.0),
        "the target lies after the stop of {name}"
    );
    let report = report_of(cluster).with_context(|| format!("{name} reports no backups"))?;
    let is_written =
        |name: &str| cluster.spec.backup.as_ref().is_some_and(|it| it.find_written(Some(name)).is_some());
    let (complete, lacking): (Vec<_>, Vec<_>) = report
        .repositories
        .iter()
        .partition(|it| is_whole(it) && is_written(&it.name) && !stop.unarchived_in.contains(&it.name));
    let repository = complete.first().with_context(|| {
        format!("no repository has a backup and all WAL up to the stop of {name}, so its present data would be lost; repair the archive and make a backup, {OR_GIVE_UP}")
    })?;
    Ok(Present {
        repository: repository.name.clone(),
        directory: report.cluster_uid.clone(),
        lsn: stop.wal_end.lsn.clone(),
        checked_at: stop.wal_end.covers.0,
        lacking: lacking.iter().map(|it| it.name.clone()).collect(),
    })
}

/// Says why the last check of the archive no longer counts. If the user has given up the present, the rehearsal is one.
pub(super) fn why_check_is_outdated(journal: &Journal) -> Option<String> {
    let state = &journal.state;
    let of_stop = state.present.as_ref().map(|present| present.checked_at);
    let checked_at = of_stop.max(state.rehearsed_at.filter(|_| state.allows_data_loss));
    checked_at.is_none_or(|time| Timestamp::now().duration_since(time) > CHECK_HOLDS).then(|| {
        format!("the archive was last checked too long ago; begin again with the target {}", journal.target())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::checks::tests::{NOON, stopped};
    use super::*;

    #[test]
    fn the_present_needs_one_repository_with_everything() {
        let restore: Restore = serde_json::from_value(json!({"target": {"time": NOON}})).unwrap();
        let found =
            |cluster: PostgresCluster, epoch| find(&cluster, &restore, epoch).ok().map(|it| it.repository);
        let lacking = |names: Value| stopped(|it| it["status"]["lastStop"]["unarchivedIn"] = names);
        assert_eq!(found(stopped(|_| {}), 3).as_deref(), Some("a"));
        assert_eq!(found(lacking(json!(["a"])), 3).as_deref(), Some("b"));
        assert_eq!(found(lacking(json!(["a", "b"])), 3), None);
        assert_eq!(found(stopped(|_| {}), 4), None, "a later primary has not reported");
        assert_eq!(found(stopped(|it| it["spec"]["instances"] = json!(1)), 3), None);
        let without_backup = stopped(|it| it["status"]["backup"]["repositories"] = json!([{"name": "a"}]));
        assert_eq!(found(without_backup, 3), None);
    }

    #[test]
    fn a_cluster_that_accepts_writes_can_be_saved_although_it_is_not_ready() {
        for (reason, is_savable) in
            [("RestoreSkipped", true), ("ImportIncomplete", true), ("NoLeader", false)]
        {
            let cluster = stopped(|it| {
                it["spec"]["instances"] = json!(1);
                it["status"]["conditions"] = json!([
                    {"type": "Ready", "status": "False", "reason": reason, "message": "", "lastTransitionTime": NOON},
                ]);
            });
            assert_eq!(ensure_savable(&cluster).is_ok(), is_savable, "{reason}");
        }
    }
}

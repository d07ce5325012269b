//! Computes the conditions `BackupHealthy` and `ArchiveGap` from the leader's report on each repository.

use api::backups::StoredBackup;
use api::health::{Kind, Reason, WantedCondition};
use api::major_upgrade::UpgradeStep;
use api::{ArchiveGap, GapCause, PostgresCluster, RepositoryStatus};
use kube::ResourceExt as _;

use crate::dereference::ObservedCluster;

pub(super) mod key;

/// The directory that the last major upgrade has begun.
pub(super) fn upgraded_directory(observed: &ObservedCluster) -> Option<String> {
    let record = observed.objects.known_record()?;
    Some(record.backup_directory()).filter(|it| it.upgraded_to.is_some()).map(|it| it.to_string())
}

/// Whether that directory is known to lack a backup, even if no leader has read it yet.
fn is_new(directory: &str, cluster: &PostgresCluster) -> bool {
    cluster.status.as_ref().is_some_and(|status| {
        status.backup.as_ref().is_some_and(|report| report.cluster_uid != directory)
            || status.upgrade.as_ref().is_some_and(|upgrade| upgrade.step == UpgradeStep::Starting)
            || cluster.condition(Kind::BackupHealthy).is_some_and(|it| it.reason == Reason::FirstBackup)
    })
}

/// Returns no conditions for a cluster that makes no backups. `ArchiveGap` exists only while WAL is missing
/// from an archive.
pub(super) fn conditions(
    cluster: &PostgresCluster,
    upgraded_directory: Option<&str>,
) -> Vec<WantedCondition> {
    let Some(backup) = cluster.spec.backup.as_ref().filter(|backup| backup.is_written()) else {
        return Vec::new();
    };
    let status = cluster.status.as_ref().and_then(|status| status.backup.as_ref());
    let status = status.filter(|report| upgraded_directory.is_none_or(|it| report.cluster_uid == it));
    let is_new = upgraded_directory.is_some_and(|directory| is_new(directory, cluster));
    let no_backup = if upgraded_directory.is_some() { NONE_SINCE_UPGRADE } else { "there is no backup yet" };
    let unreported = RepositoryStatus::default();
    // Calls `find` on each repository's report, and joins the results, if any, into one message.
    let collect = |find: &dyn Fn(&RepositoryStatus) -> Option<String>| {
        let findings = backup.written().filter_map(|repository| {
            let report = status.and_then(|status| status.repository(&repository.name));
            let warning = repository.volume.as_ref().map(|volume| {
                format!(
                    " (a volume of the pod {}-0, whose backups are lost with its disk)",
                    volume.server(&cluster.name_any())
                )
            });
            let finding = find(report.unwrap_or(&unreported))?;
            Some(format!("repository {}{}: {finding}", repository.name, warning.unwrap_or_default()))
        });
        findings.reduce(|all, next| format!("{all}; {next}"))
    };
    let gaps = collect(&|it| it.gap.as_ref().map(explain_gap));
    let unhealthy = |reason, message| WantedCondition::new(Kind::BackupHealthy, false, reason, message);
    let unarchived = |report: &RepositoryStatus| {
        cluster.current_stop().filter(|stop| stop.unarchived_in.contains(&report.name))?;
        Some(
            report.problem.as_ref().map_or_else(|| UNARCHIVED.to_owned(), |it| format!("{UNARCHIVED}: {it}")),
        )
    };
    let healthy = if let Some(problems) = collect(&|it| unarchived(it).or_else(|| it.problem.clone())) {
        unhealthy(Reason::BackupFails, problems)
    } else if let Some(gaps) = gaps.clone() {
        unhealthy(Reason::WalMissing, gaps)
    } else if let Some(behind) = collect(&|it| it.behind.then(|| BEHIND.to_owned())) {
        unhealthy(Reason::ArchiveBehind, behind)
    } else if let Some(damage) = collect(&|it| explain_damage(it.backups.as_ref()?)) {
        unhealthy(Reason::BackupDamaged, damage)
    } else if let Some(unread) = collect(&|it| (it.backups.is_none() && !is_new).then(|| UNREAD.to_owned())) {
        WantedCondition::unknown(Kind::BackupHealthy, Reason::Unknown, unread)
    } else if let Some(empty) = collect(&|it| it.last_backup.is_none().then(|| no_backup.to_owned())) {
        unhealthy(Reason::FirstBackup, empty)
    } else {
        let last = collect(&|it| {
            Some(format!(
                "the last backup ended at {}, and WAL is archived",
                it.last_backup.as_ref()?.finished_at.0
            ))
        });
        WantedCondition::new(Kind::BackupHealthy, true, Reason::BackedUp, last.unwrap_or_default())
    };
    let gap = gaps.map(|gaps| WantedCondition::new(Kind::ArchiveGap, true, Reason::WalMissing, gaps));
    std::iter::once(healthy).chain(gap).collect()
}

const BEHIND: &str = "WAL is archived more slowly than it is written, so the last minutes cannot be restored, and \
    backups wait. The metric matriarch_agent_archive_lag_seconds says how long it is. If this lasts, use a nearer or \
    faster store, or write less";
const UNARCHIVED: &str = "the cluster stopped before all its WAL was archived, so deleting its volumes destroys \
    the last writes; start it again, and keep it running until its backups are healthy";
const NONE_SINCE_UPGRADE: &str = "there is no backup of this major version yet, so new writes are only on the members until the first one ends";
const UNREAD: &str =
    "the leader has not read it yet (if spec.backup is new, every member is replaced once before that)";

/// `None` if the last backup is intact.
fn explain_damage(backups: &[StoredBackup]) -> Option<String> {
    backups.last().filter(|last| last.damaged)?;
    let advice = match &StoredBackup::sources_of_damage(backups).last()?.standby {
        Some(standby) => format!("check the disk of {standby}, replace that member"),
        None => "check the leader's disk, switch over to an intact member".to_owned(),
    };
    Some(format!("the last backup has pages with wrong checksums: {advice}, and make a full backup"))
}

fn explain_gap(gap: &ArchiveGap) -> String {
    let cause = match gap.cause {
        GapCause::Dropped => {
            "WAL that waited for the archive was dropped, so that it cannot fill the volume; a larger spec.storage.size keeps more"
        }
        GapCause::Unavailable => "the archive lacks some WAL, which the leader no longer had",
        GapCause::Differs => {
            "the archive has a different segment of the same name; check that nobody else writes to this directory"
        }
    };
    format!(
        "{cause}. Later writes cannot be restored before the next backup, which begins as soon as the repository accepts it"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A cluster with two healthy repositories, with `change` merged into the second report.
    fn cluster_with(change: &Value) -> PostgresCluster {
        let spec = |name: &str| json!({"name": name, "gcs": {"bucket": name, "credentialsSecret": "key"}});
        let last =
            json!({"name": "a", "finishedAt": "2026-12-24T00:00:00Z", "size": 1, "engineVersion": "2"});
        let mut reports =
            ["near", "far"].map(|name| json!({"name": name, "lastBackup": last, "backups": []}));
        reports[1].as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let cluster = json!({
            "metadata": {"name": "pg"},
            "spec": {"storage": {"size": "1Gi"}, "backup": {"repositories": [spec("near"), spec("far")]}},
            "status": {"backup": {"clusterUid": "u", "repositories": reports}},
        });
        serde_json::from_value(cluster).unwrap()
    }

    fn conditions_with(change: &Value) -> Vec<WantedCondition> {
        conditions(&cluster_with(change), None)
    }

    #[test]
    fn the_backups_before_a_major_upgrade_do_not_count() {
        let unread = json!({"lastBackup": null, "backups": null});
        for (directory, change, reason) in [
            ("u", json!({}), Reason::FirstBackup),
            ("u-18", json!({}), Reason::BackedUp),
            ("u-18", unread, Reason::Unknown),
        ] {
            let mut cluster = cluster_with(&change);
            cluster.status.as_mut().unwrap().backup.as_mut().unwrap().cluster_uid = directory.into();
            assert_eq!(conditions(&cluster, Some("u-18"))[0].reason, reason, "{directory} {change}");
        }
    }

    #[test]
    fn backups_are_healthy_only_if_every_repository_is() {
        let gap = json!({"lastSegment": "000000010000000000000009", "cause": "Dropped"});
        let damaged = json!({
            "name": "a", "type": "full", "startedAt": "2026-12-24T00:00:00Z", "duration": "1s",
            "restorableFrom": "2026-12-24T00:00:02Z", "size": 1, "storedSize": 1, "damaged": true,
        });
        for (change, expected) in [
            (json!({"problem": "no bucket"}), &[Reason::BackupFails][..]),
            (json!({"problem": "no bucket", "gap": gap}), &[Reason::BackupFails, Reason::WalMissing]),
            (json!({"gap": gap}), &[Reason::WalMissing, Reason::WalMissing]),
            (json!({"behind": true}), &[Reason::ArchiveBehind]),
            (json!({"backups": [damaged]}), &[Reason::BackupDamaged]),
            (json!({"lastBackup": null}), &[Reason::FirstBackup]),
            (json!({"lastBackup": null, "backups": null}), &[Reason::Unknown]),
        ] {
            let conditions = conditions_with(&change);
            assert_eq!(conditions.iter().map(|it| it.reason).collect::<Vec<_>>(), expected, "{change}");
            assert!(conditions.iter().all(|it| it.message.starts_with("repository far: ")), "{conditions:?}");
        }
        assert_eq!(conditions_with(&json!({}))[0].reason, Reason::BackedUp);

        let mut chain = [damaged.clone(), damaged];
        (chain[0]["standby"], chain[1]["type"]) = (json!("pg-2"), json!("incremental"));
        let message = &conditions_with(&json!({"backups": chain}))[0].message;
        assert!(message.contains("the disk of pg-2"), "the later backup has only inherited it: {message}");
    }
}

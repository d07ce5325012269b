//! Computes the conditions `BackupHealthy` and `ArchiveGap` from the leader's report on each repository.

use std::collections::BTreeMap;

use api::backups::StoredBackup;
use api::health::{Kind, Reason, WantedCondition};
use api::major_upgrade::UpgradeStep;
use api::{ArchiveGap, Backup, GapCause, PostgresCluster, Repository, RepositoryStatus};
use kube::ResourceExt as _;

use crate::dereference::ObservedCluster;

pub(super) mod key;

/// The states of a repository, from the worst to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Fails,
    WalMissing,
    Behind,
    Damaged,
    Unread,
    Empty,
    BackedUp,
}

impl State {
    fn to_condition(self, message: String) -> WantedCondition {
        let (status, reason) = match self {
            Self::Fails => (Some(false), Reason::BackupFails),
            Self::WalMissing => (Some(false), Reason::WalMissing),
            Self::Behind => (Some(false), Reason::ArchiveBehind),
            Self::Damaged => (Some(false), Reason::BackupDamaged),
            Self::Unread => (None, Reason::Unknown),
            Self::Empty => (Some(false), Reason::FirstBackup),
            Self::BackedUp => (Some(true), Reason::BackedUp),
        };
        WantedCondition { type_: Kind::BackupHealthy, status, reason, message }
    }
}

/// The directory in the repositories that the last major upgrade has begun.
pub(super) fn upgraded_directory(observed: &ObservedCluster) -> Option<String> {
    let record = observed.objects.known_record()?;
    Some(record.backup_directory()).filter(|it| it.upgraded_to.is_some()).map(|it| it.to_string())
}

/// `BackupHealthy` has the worst state of any repository, and names each repository in that state. `ArchiveGap`
/// exists only while WAL is missing from an archive. A cluster that makes no backups has neither.
pub(super) fn conditions(
    cluster: &PostgresCluster,
    upgraded_directory: Option<&str>,
) -> Vec<WantedCondition> {
    // A report on the directory from before a major upgrade says nothing about the present backups.
    let reports = cluster.status.as_ref().and_then(|status| status.leader.backup.as_ref());
    let reports = reports.filter(|reports| upgraded_directory.is_none_or(|it| reports.cluster_uid == it));
    let unreported = RepositoryStatus::default();

    let mut messages_by_state = BTreeMap::<State, Vec<String>>::new();
    let mut gaps = Vec::new();
    for repository in cluster.spec.backup.iter().flat_map(Backup::written) {
        let report = reports.and_then(|all| all.repository(&repository.name)).unwrap_or(&unreported);
        let name = describe_repository(repository, cluster);
        let (state, explanation) = judge(report, cluster, upgraded_directory);
        messages_by_state.entry(state).or_default().push(format!("{name}: {explanation}"));
        if let Some(gap) = &report.gap {
            gaps.push(format!("{name}: {}", explain_gap(gap)));
        }
    }

    let Some((worst, messages)) = messages_by_state.pop_first() else { return Vec::new() };
    let mut conditions = vec![worst.to_condition(messages.join("; "))];
    if !gaps.is_empty() {
        conditions.push(WantedCondition::new(Kind::ArchiveGap, true, Reason::WalMissing, gaps.join("; ")));
    }
    conditions
}

/// Returns the worst state that applies to one repository, and its explanation.
fn judge(
    report: &RepositoryStatus,
    cluster: &PostgresCluster,
    upgraded_directory: Option<&str>,
) -> (State, String) {
    if cluster.current_stop().is_some_and(|stop| stop.unarchived_in.contains(&report.name)) {
        let cause = report.problem.as_ref().map_or_default(|problem| format!(": {problem}"));
        return (State::Fails, format!("{UNARCHIVED}{cause}"));
    }
    if let Some(problem) = &report.problem {
        return (State::Fails, problem.clone());
    }
    if let Some(gap) = &report.gap {
        return (State::WalMissing, explain_gap(gap));
    }
    if report.behind {
        return (State::Behind, BEHIND.to_owned());
    }
    if let Some(damage) = report.backups.as_deref().and_then(explain_damage) {
        return (State::Damaged, damage);
    }
    if report.backups.is_none() && !upgraded_directory.is_some_and(|it| is_known_to_be_empty(it, cluster)) {
        return (State::Unread, UNREAD.to_owned());
    }
    match (&report.last_backup, upgraded_directory) {
        (None, None) => (State::Empty, "there is no backup yet".to_owned()),
        (None, Some(_)) => (State::Empty, NONE_SINCE_UPGRADE.to_owned()),
        (Some(last), _) => {
            (State::BackedUp, format!("the last backup ended at {}, and WAL is archived", last.finished_at.0))
        }
    }
}

/// The directory of a major upgrade begins without a backup, so the operator need not wait for a leader to read it.
fn is_known_to_be_empty(directory: &str, cluster: &PostgresCluster) -> bool {
    let Some(status) = &cluster.status else { return false };
    let is_report_older = status.leader.backup.as_ref().is_some_and(|report| report.cluster_uid != directory);
    let is_starting =
        status.operator.upgrade.as_ref().is_some_and(|upgrade| upgrade.step == UpgradeStep::Starting);
    let was_empty = cluster.condition(Kind::BackupHealthy).is_some_and(|it| it.reason == Reason::FirstBackup);
    is_report_older || is_starting || was_empty
}

fn describe_repository(repository: &Repository, cluster: &PostgresCluster) -> String {
    let name = &repository.name;
    let Some(volume) = &repository.volume else { return format!("repository {name}") };
    let server = volume.server(&cluster.name_any());
    format!("repository {name} (a volume of the pod {server}-0, whose backups are lost with its disk)")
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
            cluster.status.as_mut().unwrap().leader.backup.as_mut().unwrap().cluster_uid = directory.into();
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

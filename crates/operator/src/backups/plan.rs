//! Decides which PostgresBackups should exist, and what their statuses are. Makes no API calls.

use std::collections::BTreeSet;

use api::{
    BackupStatus, PostgresBackup, PostgresCluster, RepositoryStatus,
    backups::{
        BackedUpCluster, BackupPhase, BackupRequest, PostgresBackupSpec, PostgresBackupStatus, StoredBackup,
    },
    names::{self, labels},
};
use ha::{BackupDirectory, Timeline};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt as _;

use super::conditions::with_conditions;
use crate::ownership::owner_reference;

/// The maximum number of backup requests that are forwarded to the leader at a time.
const MAX_REQUESTS: usize = 32;

/// The maximum length of `status.message` in the CRD.
const MAX_MESSAGE_CHARS: usize = 1024;

const AT_STANDBY_SITE: &str =
    "this is the standby site, which makes no backups: delete this object, and create it at the active site";

#[derive(Debug, Default)]
pub(super) struct BackupPlan {
    /// The backups that the leader should make.
    pub(super) requests: Vec<BackupRequest>,
    /// PostgresBackups whose status must change, each with its new status.
    pub(super) statuses: Vec<(PostgresBackup, PostgresBackupStatus)>,
    /// PostgresBackups to create for backups that are in a repository but have no object yet.
    pub(super) missing: Vec<PostgresBackup>,
    /// PostgresBackups to delete. The operator created each of them for a backup that is now gone.
    pub(super) outdated: Vec<PostgresBackup>,
}

/// Compares the PostgresBackups of a cluster with what its leader reports.
pub(super) fn make_plan(
    cluster: &PostgresCluster,
    objects: Vec<PostgresBackup>,
    now: Timestamp,
) -> BackupPlan {
    let status = cluster.status.as_ref().and_then(|status| status.leader.backup.as_ref());
    let at_standby = cluster.is_standby_site().then(|| AT_STANDBY_SITE.to_owned());
    let mut plan = BackupPlan::default();
    let mut shown = BTreeSet::new();
    for object in objects {
        if object.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let repository = find_repository(cluster, &object);
        let report = repository.as_ref().ok().and_then(|name| status?.repository(name));
        // Nothing would show a backup from before a restore again when its repository returns to the spec.
        let may_stay = repository.is_ok() || cluster.spec.site.is_none();
        let wanted = match &object.spec.existing {
            Some(_) if may_stay && is_in_earlier_directory(cluster, &object) => {
                status_from_earlier_directory(&object, status)
                    .or_else(|| object.status.clone())
                    .unwrap_or_default()
            }
            Some(existing) => match (report.and_then(|report| report.backups.as_ref()), &repository) {
                // The leader has not read this repository yet.
                (None, Ok(_)) => object.status.clone().unwrap_or_default(),
                (stored, _) => {
                    let backup = stored.into_iter().flatten().find(|backup| backup.name == *existing);
                    let Some((report, backup)) = report.zip(backup) else {
                        plan.outdated.push(object);
                        continue;
                    };
                    let cluster_uid = status.map(|it| it.cluster_uid.clone());
                    PostgresBackupStatus { cluster_uid, ..completed(report, backup) }
                }
            },
            None => status_from_earlier_directory(&object, status).unwrap_or_else(|| {
                request_status(&object, status, report, repository.as_ref().err().or(at_standby.as_ref()))
            }),
        };
        shown.extend(wanted.repository.clone().zip(wanted.backup.as_ref().map(|backup| backup.name.clone())));
        let is_open = object.spec.existing.is_none() && !wanted.phase.is_some_and(BackupPhase::is_final);
        if let Ok(repository) = repository
            && is_open
            && plan.requests.len() < MAX_REQUESTS
        {
            let (uid, kind) = (object.uid().unwrap_or_default(), object.spec.kind);
            plan.requests.push(BackupRequest { uid, repository: repository.to_owned(), kind });
        }
        let wanted = with_conditions(&object, wanted, now);
        if object.status.as_ref() != Some(&wanted) {
            plan.statuses.push((object, wanted));
        }
    }
    let written = cluster.spec.backup.iter().flat_map(api::Backup::written);
    for report in written.filter_map(|repository| status?.repository(&repository.name)) {
        let stored = report.backups.iter().flatten();
        let missing = stored.filter(|backup| !shown.contains(&(report.name.clone(), backup.name.clone())));
        plan.missing.extend(missing.map(|backup| object_for(cluster, report, backup)));
    }
    plan
}

/// Whether the backup is from before a restore, or from before a takeover and its directory is not deleted.
fn is_in_earlier_directory(cluster: &PostgresCluster, object: &PostgresBackup) -> bool {
    let Some(directory) = object.status.as_ref().and_then(|status| status.cluster_uid.as_ref()) else {
        return false;
    };
    if cluster.spec.site.is_some() {
        return cluster.site_status().is_some_and(|site| site.earlier_directories.contains(directory));
    }
    let uid_of = |directory: &str| BackupDirectory::parse(directory).cluster_uid;
    let report = cluster.status.as_ref().and_then(|status| status.leader.backup.as_ref());
    report.is_some_and(|now| uid_of(&now.cluster_uid) != uid_of(directory))
}

/// A backup from before a restore, an upgrade or a takeover stays in its directory, which the leader no longer reports.
fn status_from_earlier_directory(
    object: &PostgresBackup,
    now: Option<&BackupStatus>,
) -> Option<PostgresBackupStatus> {
    let before = object.status.as_ref().filter(|it| it.phase == Some(BackupPhase::Completed))?;
    let directory = before.cluster_uid.as_ref()?;
    let now = BackupDirectory::parse(&now?.cluster_uid);
    let then = BackupDirectory::parse(directory);
    (now != then).then(|| {
        let message = if !now.succeeds(&then) {
            format!(
                "it is in the earlier directory {directory}, where nothing expires; delete this object when you \
                 delete that directory"
            )
        } else if now.upgraded_to > then.upgraded_to {
            format!(
                "it was made before a major upgrade, and stays until you delete its directory; to restore \
                 it, set the old spec.version, and bootstrap.restore.clusterUid to {directory}"
            )
        } else {
            format!(
                "it was made before the active site changed, and stays until you delete the directory \
                 {directory}; restores find it there, unless a promotion has abandoned it: then set \
                 bootstrap.restore.clusterUid to that directory"
            )
        };
        PostgresBackupStatus { message: Some(message), ..before.clone() }
    })
}

/// Computes the status of a PostgresBackup that requests a backup. `obstacle` says why the cluster cannot
/// make it.
fn request_status(
    object: &PostgresBackup,
    directory: Option<&BackupStatus>,
    status: Option<&RepositoryStatus>,
    obstacle: Option<&String>,
) -> PostgresBackupStatus {
    let before = object.status.clone().unwrap_or_default();
    let uid = object.uid().unwrap_or_default();
    let stored = status.and_then(|status| status.backups.as_ref());
    let made = stored.into_iter().flatten().find(|backup| backup.request.as_ref() == Some(&uid));
    if let Some((report, backup)) = status.zip(made) {
        let cluster_uid = directory.map(|it| it.cluster_uid.clone());
        return PostgresBackupStatus { cluster_uid, ..completed(report, backup) };
    }
    // The leader reports only its newest `MOST` backups. If the list is that long, an unlisted backup may
    // still exist. It then counts as expired only if it is older than the earliest restorable time.
    let is_complete = stored.is_some_and(|stored| stored.len() < RepositoryStatus::MOST);
    let earliest = status.and_then(|status| status.restorable_from.as_ref());
    let is_older = before.backup.as_ref().is_some_and(|backup| Some(&backup.restorable_from) < earliest);
    match before.phase {
        Some(BackupPhase::Completed) if is_complete || is_older => {
            let message = "the repository no longer has this backup: either the retention has removed it, \
                or the repository was moved, and the backup is still in the former place"
                .to_owned();
            return PostgresBackupStatus {
                phase: Some(BackupPhase::Expired),
                message: Some(message),
                ..before
            };
        }
        Some(phase) if phase.is_final() => return before,
        _ => {}
    }
    let status_with = |phase, message: Option<String>, percent| PostgresBackupStatus {
        phase: Some(phase),
        message: message.map(|message| message.chars().take(MAX_MESSAGE_CHARS).collect()),
        percent,
        ..PostgresBackupStatus::default()
    };
    if let Some(failed) = status.and_then(|status| status.failed.iter().find(|failed| failed.request == uid))
    {
        let message = format!("create another PostgresBackup when this is corrected: {}", failed.error);
        return status_with(BackupPhase::Failed, Some(message), None);
    }
    let running = status.and_then(|status| status.running.as_ref());
    if let Some(running) = running.filter(|running| running.request.as_ref() == Some(&uid)) {
        return status_with(BackupPhase::Running, None, running.percent);
    }
    let message =
        obstacle.cloned().unwrap_or_else(|| match status.and_then(|status| status.problem.as_ref()) {
            Some(problem) => format!("it begins when this is corrected: {problem}"),
            None if running.is_some() => "it begins when the running backup is complete".to_owned(),
            None => "it begins as soon as the cluster has a leader and no other backup runs".to_owned(),
        });
    status_with(BackupPhase::Pending, Some(message), None)
}

/// Returns the name of the repository that `object` belongs to, or a message that says why there is none.
fn find_repository<'a>(cluster: &'a PostgresCluster, object: &PostgresBackup) -> Result<&'a str, String> {
    let name = cluster.name_any();
    let Some(backup) = &cluster.spec.backup else {
        return Err(format!(
            "the cluster {name} makes no backups: write spec.backup there, or delete this object"
        ));
    };
    if !backup.is_written() {
        return Err(format!(
            "the cluster {name} only restores from its repository: add a writable repository with another \
             prefix to spec.backup there, or delete this object"
        ));
    }
    // Use the repository that the spec names, else the one that the status names, else the first writable
    // one. Suppose that a backup names no repository, and completes in the first one. Later, the user
    // reorders `backup.repositories`. Then the status still says which repository holds the backup.
    let wanted = object.spec.repository.as_deref().or_else(|| object.status.as_ref()?.repository.as_deref());
    backup.find_written(wanted).map(|repository| &*repository.name).ok_or_else(|| {
        let known: Vec<&str> = backup.written().map(|known| &*known.name).collect();
        format!(
            "the cluster {name} writes to no repository {}: delete this object, and create one with \
             repository: {}",
            wanted.unwrap_or_default(),
            known.join(" or ")
        )
    })
}

fn completed(repository: &RepositoryStatus, backup: &StoredBackup) -> PostgresBackupStatus {
    let damaged = "pages of the database had wrong checksums: look for damaged disks, and check the data with pg_amcheck";
    let timeline = backup.last_segment.as_deref().and_then(Timeline::of_wal_file);
    let abandoned = timeline.filter(|_| backup.abandoned).map(|timeline| {
        format!("a failover has abandoned the WAL in which this backup ends: to restore it, set bootstrap.restore.target.timeline to {timeline}")
    });
    PostgresBackupStatus {
        phase: Some(BackupPhase::Completed),
        message: backup.damaged.then(|| damaged.to_owned()).or(abandoned),
        repository: Some(repository.name.clone()),
        backup: Some(backup.clone()),
        ..PostgresBackupStatus::default()
    }
}

/// Builds the missing PostgresBackup for a stored backup, such as a scheduled one. The cluster owns the new
/// object. So Kubernetes deletes the object with the cluster, and GitOps tools do not prune it.
fn object_for(
    cluster: &PostgresCluster,
    repository: &RepositoryStatus,
    backup: &StoredBackup,
) -> PostgresBackup {
    let name = cluster.name_any();
    let spec = PostgresBackupSpec {
        cluster: BackedUpCluster { name: name.clone() },
        kind: backup.kind,
        repository: Some(repository.name.clone()),
        existing: Some(backup.name.clone()),
    };
    let labels = [(labels::MANAGED_BY_KEY, api::MANAGED_BY), (labels::CLUSTER, &name)];
    let mut metadata = ObjectMeta {
        name: Some(names::shown_backup(&name, &backup.name)),
        namespace: cluster.namespace(),
        labels: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
        owner_references: owner_reference(cluster).map(|owner| vec![owner]),
        ..ObjectMeta::default()
    };
    cluster.spec.common_metadata.add_to(&mut metadata);
    let cluster_uid =
        cluster.status.as_ref().and_then(|it| Some(it.leader.backup.as_ref()?.cluster_uid.clone()));
    let status = PostgresBackupStatus { cluster_uid, ..completed(repository, backup) };
    PostgresBackup { metadata, spec, status: Some(status) }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn make_plan(cluster: &PostgresCluster, objects: Vec<PostgresBackup>) -> BackupPlan {
        super::make_plan(cluster, objects, Timestamp::UNIX_EPOCH)
    }

    fn stored(name: &str, request: Option<&str>) -> Value {
        json!({
            "name": name, "type": "incremental", "startedAt": "2026-12-24T00:00:00Z", "duration": "90s",
            "restorableFrom": "2026-12-24T00:01:30Z", "size": 5000, "storedSize": 70, "request": request,
        })
    }

    fn cluster(status: &Value) -> PostgresCluster {
        let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
        let mut status = status.clone();
        status["name"] = "main".into();
        serde_json::from_value(json!({
            "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
            "metadata": {"name": "pg", "namespace": "shop", "uid": "u"},
            "spec": {"storage": {"size": "1Gi"}, "backup": {"repositories": [{"name": "main", "s3": s3}]}},
            "status": {"backup": {"clusterUid": "u", "repositories": [status]}},
        }))
        .unwrap()
    }

    /// A PostgresBackup whose UID equals its name.
    fn object(name: &str, spec: &Value, status: &Value) -> PostgresBackup {
        let mut spec = spec.clone();
        spec["cluster"] = json!({"name": "pg"});
        serde_json::from_value(json!({
            "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresBackup",
            "metadata": {"name": name, "namespace": "shop", "uid": name}, "spec": spec, "status": status,
        }))
        .unwrap()
    }

    fn names(objects: &[PostgresBackup]) -> Vec<String> {
        objects.iter().map(kube::ResourceExt::name_any).collect()
    }

    #[test]
    fn only_its_own_directory_expires_a_requested_backup() {
        let status_in = |directory: &str, backups: Value, before: Value| {
            let mut cluster = cluster(&json!({"backups": backups}));
            cluster.status.as_mut().unwrap().leader.backup.as_mut().unwrap().cluster_uid = directory.into();
            make_plan(&cluster, vec![object("now", &json!({}), &before)]).statuses.remove(0).1
        };
        for (made_in, now, phase) in [
            ("u", "u-18", BackupPhase::Completed),
            ("u-18", "u-19", BackupPhase::Completed),
            ("u-18", "u-18", BackupPhase::Expired),
            ("u", "other-18", BackupPhase::Completed),
            ("u", "restored", BackupPhase::Completed),
        ] {
            let made = status_in(made_in, json!([stored("20261220-010000F", Some("now"))]), Value::Null);
            assert_eq!(status_in(now, json!([]), json!(made)).phase, Some(phase), "{made_in} {now}");
        }
    }

    #[test]
    fn a_scheduled_backup_from_before_a_restore_stays_in_view() {
        let first = cluster(&json!({"backups": [stored("one", None)]}));
        let mut shown = object("shown", &json!({"existing": "one"}), &Value::Null);
        shown.status = Some(make_plan(&first, vec![shown.clone()]).statuses.remove(0).1);
        let mut restored = cluster(&json!({"backups": []}));
        assert_eq!(names(&make_plan(&restored, vec![shown.clone()]).outdated), ["shown"]);
        restored.status.as_mut().unwrap().leader.backup.as_mut().unwrap().cluster_uid = "restored".into();
        let mut without_repository = restored.clone();
        without_repository.spec.backup.as_mut().unwrap().repositories[0].name = "other".into();
        assert!(make_plan(&without_repository, vec![shown.clone()]).outdated.is_empty());
        let plan = make_plan(&restored, vec![shown]);
        let status = &plan.statuses[0].1;
        assert_eq!((plan.outdated.len(), status.phase), (0, Some(BackupPhase::Completed)));
        assert_eq!(status.cluster_uid.as_deref(), Some("u"));
    }

    #[test]
    fn a_backup_from_before_a_takeover_is_shown_until_its_directory_is_deleted() {
        let plan_in = |directory: &str, backups: Value, earlier: Value, before: Value| {
            let mut site = json!(cluster(&json!({"backups": backups})));
            site["spec"]["site"] = json!({"name": "east", "partner": "west"});
            site["status"]["backup"]["clusterUid"] = directory.into();
            site["status"]["site"] = json!({"role": "Active", "clusterUid": "u", "state": "Current",
                "message": "", "earlierDirectories": earlier});
            let shown = object("shown", &json!({"existing": "one"}), &before);
            make_plan(&serde_json::from_value(site).unwrap(), vec![shown])
        };
        let made = plan_in("u", json!([stored("one", None)]), json!([]), Value::Null).statuses.remove(0).1;
        let kept = plan_in("u-t03", json!([]), json!(["u"]), json!(made));
        assert_eq!((kept.outdated.len(), kept.statuses[0].1.phase), (0, Some(BackupPhase::Completed)));
        assert_eq!(names(&plan_in("u-t03", json!([]), json!([]), json!(made)).outdated), ["shown"]);
    }

    #[test]
    fn exactly_the_stored_backups_have_one_object_each() {
        let backups =
            [stored("20261220-010000F", None), stored("20261220-010000F_20261224-010000I", Some("now"))];
        let cluster = cluster(&json!({"backups": backups}));
        let gone = object("pg-20261213-010000f", &json!({"existing": "20261213-010000F"}), &Value::Null);
        let asked = object("now", &json!({}), &Value::Null);
        let plan = make_plan(&cluster, vec![gone.clone(), asked]);
        assert_eq!(names(&plan.outdated), ["pg-20261213-010000f"]);
        assert_eq!(
            names(&plan.missing),
            ["pg-20261220-010000f"],
            "the requested backup has an object already"
        );
        assert_eq!(plan.statuses[0].1.phase, Some(BackupPhase::Completed));
        assert_eq!(plan.requests, []);
        let owner = &plan.missing[0].metadata.owner_references.as_ref().unwrap()[0];
        assert_eq!((owner.uid.as_str(), owner.block_owner_deletion), ("u", None));
        assert_eq!(plan.missing[0].metadata.finalizers, None);

        let mut shown = plan.missing[0].clone();
        shown.status = Some(with_conditions(&shown, shown.status.clone().unwrap(), Timestamp::UNIX_EPOCH));
        let again = make_plan(&cluster, vec![shown, plan.statuses[0].0.clone()]);
        assert_eq!((again.missing.len(), again.statuses.len()), (0, 1));
        let plan = make_plan(&self::cluster(&json!({})), vec![gone]);
        assert_eq!((plan.outdated.len(), plan.missing.len()), (0, 0), "a new leader has not reported yet");
    }

    #[test]
    fn a_request_goes_to_the_leader_until_it_is_made_or_has_failed() {
        let plan = |status: Value, before: Value| {
            let plan = make_plan(&cluster(&status), vec![object("now", &json!({"type": "full"}), &before)]);
            let status_with = plan.statuses.into_iter().next().map_or_default(|(_, status)| status);
            (plan.requests.len(), status_with.phase, status_with.message.unwrap_or_default())
        };
        let (requests, phase, message) = plan(json!({"problem": "no bucket: create it"}), Value::Null);
        assert_eq!((requests, phase), (1, Some(BackupPhase::Pending)));
        assert!(message.contains("no bucket: create it"), "{message}");
        let running = json!({"running": {"type": "full", "percent": 30, "request": "now"}});
        assert_eq!(plan(running, Value::Null), (1, Some(BackupPhase::Running), String::new()));
        let failed = json!({"failed": [{"request": "now", "error": "disk full"}]});
        let (requests, phase, message) = plan(failed, Value::Null);
        assert_eq!((requests, phase), (0, Some(BackupPhase::Failed)));
        assert!(message.contains("disk full") && message.contains("create another"), "{message}");
        for phase in ["Failed", "Expired"] {
            assert_eq!(plan(json!({"backups": []}), json!({"phase": phase})).0, 0, "{phase} is the end");
        }
        let (requests, phase, _) = plan(json!({"backups": []}), json!({"phase": "Completed"}));
        assert_eq!((requests, phase), (0, Some(BackupPhase::Expired)));
        let many = vec![stored("a", None); RepositoryStatus::MOST];
        assert_eq!(
            plan(json!({"backups": many}), json!({"phase": "Completed"})).1,
            Some(BackupPhase::Completed),
            "it may be an older one"
        );
        let later = json!({"backups": many, "restorableFrom": "2026-12-25T00:00:00Z"});
        let made = json!({"phase": "Completed", "backup": stored("b", Some("now"))});
        assert_eq!(plan(later, made).1, Some(BackupPhase::Expired));
    }

    #[test]
    fn a_backup_stays_with_its_repository_when_another_one_becomes_the_first() {
        let mut cluster = cluster(&json!({"backups": [stored("20261220-010000F", Some("done"))]}));
        let far = json!({"name": "far", "gcs": {"bucket": "far", "credentialsSecret": "key"}});
        cluster.spec.backup.as_mut().unwrap().repositories.insert(0, serde_json::from_value(far).unwrap());
        let far = json!({"name": "far", "backups": [stored("20261221-010000F", None)]});
        let reports = &mut cluster.status.as_mut().unwrap().leader.backup.as_mut().unwrap().repositories;
        reports.push(serde_json::from_value(far).unwrap());
        let objects = vec![
            object("done", &json!({}), &json!({"phase": "Completed", "repository": "main"})),
            object("new", &json!({}), &Value::Null),
            object("removed", &json!({"repository": "old", "existing": "20261221-010000F"}), &Value::Null),
        ];
        let plan = make_plan(&cluster, objects);
        assert_eq!(plan.statuses[0].1.phase, Some(BackupPhase::Completed));
        assert_eq!((plan.requests.len(), &*plan.requests[0].repository), (1, "far"));
        assert_eq!(names(&plan.outdated), ["removed"]);
        assert_eq!((plan.missing.len(), plan.missing[0].spec.repository.as_deref()), (1, Some("far")));
    }

    #[test]
    fn an_impossible_request_is_reported_and_not_forwarded() {
        let mut cluster = cluster(&json!({}));
        let other = object("now", &json!({"repository": "other"}), &Value::Null);
        let plan = make_plan(&cluster, vec![other]);
        let message = plan.statuses[0].1.message.clone().unwrap();
        assert!(plan.requests.is_empty() && message.contains("no repository other"), "{message}");
        cluster.spec.backup = None;
        let plan = make_plan(&cluster, vec![object("now", &json!({}), &Value::Null)]);
        let message = plan.statuses[0].1.message.clone().unwrap();
        assert!(plan.requests.is_empty() && message.contains("write spec.backup"), "{message}");
    }
}

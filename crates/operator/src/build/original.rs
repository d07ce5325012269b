//! Describes the *original*, the cluster whose backups are being restored, to the restoring members.
//!
//! An archive does not show whether its cluster has written more. So the original's leader is asked for its
//! position ([`crate::apply`]), and the restore does not end before that position unless it finds its target.
//! A stopped original has left its position in its status.

use api::{PostgresCluster, RepositoryStatus, Restore, RestoreTarget, settings::Original};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

use crate::dereference::ObservedCluster;

/// How long backups are kept after a request. The restore renews it, so a deleted restore needs no cleanup.
const KEEP_BACKUPS: SignedDuration = SignedDuration::from_mins(30);
/// A forgotten restore that never ends must not fill the original's repository.
const MAX_KEEP_BACKUPS: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Returns `None` unless the cluster is being restored from a cluster that still exists.
pub fn describe(observed: &ObservedCluster) -> Option<Original> {
    if let Some(site) = source_of(observed).filter(|it| it.is_standby_site()) {
        return describe_standby_site(site, observed.cluster.spec.bootstrap.restore.as_ref()?);
    }
    let (original, needed) = find_in_any_state(observed)?;
    let status = original.status.as_ref()?;
    let stopped = original.spec.instances == 0 && status.operator.instances == Some(0);
    let answer = status.leader.wal_switch.clone().filter(|switch| switch.covers.0 >= needed);
    let position = answer.or_else(|| Some(original.current_stop().filter(|_| stopped)?.wal_end.clone()));
    let (backup, restore) =
        (status.leader.backup.as_ref()?, observed.cluster.spec.bootstrap.restore.as_ref()?);
    // With `clusterUid`, the copy may call the repository by another name than the original does.
    let named = restore.repository.as_ref().and_then(|name| backup.repository(name));
    let report = named.or(backup.repositories.first());
    // With a position, the restore finds out itself whether WAL is missing.
    let shortfall = report.and_then(describe_shortfall).filter(|_| position.is_none());
    let problem = report.and_then(|report| report.problem.clone()).or(shortfall);
    Some(Original { name: original.name_any(), position, problem, stopped })
}

/// A standby site cannot tell how far its partner has written, and the chosen store may lag behind another.
/// So it counts as silent, and the end of the archive stays unconfirmed. A target shows by itself whether it
/// was reached.
fn describe_standby_site(site: &PostgresCluster, restore: &Restore) -> Option<Original> {
    let directory = &site.site_status()?.directory;
    let is_present =
        restore.cluster_uid.is_none() || directory.is_none() || restore.cluster_uid == *directory;
    let has_target = restore.target.as_ref().is_some_and(|target| *target != RestoreTarget::default());
    (is_present && !has_target).then(|| Original {
        name: site.name_any(),
        position: None,
        problem: None,
        stopped: false,
    })
}

fn describe_shortfall(report: &RepositoryStatus) -> Option<String> {
    let gap =
        report.gap.as_ref().map(|gap| format!("the archive lacks the WAL segment {}", gap.last_segment));
    gap.or_else(|| report.behind.then(|| "WAL is archived more slowly than it is written".to_owned()))
}

/// Returns the original if it runs, and the time up to which the restore needs its commits.
pub fn find(observed: &ObservedCluster) -> Option<(&PostgresCluster, Timestamp)> {
    find_in_any_state(observed).filter(|(original, _)| original.spec.instances > 0)
}

/// Returns the time before which `original` must remove no backup, if `copy` may need another than the newest.
pub fn keep_backups_until(
    copy: &PostgresCluster,
    original: &PostgresCluster,
    now: Timestamp,
) -> Option<Timestamp> {
    let restore = copy.spec.bootstrap.restore.as_ref()?;
    let goes_back =
        restore.backup.is_some() || restore.target.as_ref().is_some_and(|it| *it != RestoreTarget::default());
    // Frequent drills would suspend the retention for good.
    let is_drill =
        copy.owner_references().iter().any(|owner| original.metadata.uid.as_ref() == Some(&owner.uid));
    let is_recent = now.duration_since(copy.creation_timestamp()?.0) < MAX_KEEP_BACKUPS;
    now.checked_add(KEEP_BACKUPS).ok().filter(|_| goes_back && !is_drill && is_recent)
}

/// A restore of the repository's earlier state cannot get what the original has archived since, so it does not ask.
fn source_of(observed: &ObservedCluster) -> Option<&PostgresCluster> {
    let restore = observed.cluster.spec.bootstrap.restore.as_ref()?;
    observed.objects.restore_source.as_deref().filter(|_| restore.repository_as_of.is_none())
}

fn find_in_any_state(observed: &ObservedCluster) -> Option<(&PostgresCluster, Timestamp)> {
    // A standby site has no leader to ask, and its reports are from an earlier directory.
    let original = source_of(observed).filter(|it| !it.is_standby_site())?;
    let restore = observed.cluster.spec.bootstrap.restore.as_ref()?;
    let directory = &original.status.as_ref()?.leader.backup.as_ref()?.cluster_uid;
    if observed.restored_directory(restore).is_some_and(|wanted| wanted != *directory) {
        return None;
    }
    let target = restore.target.clone().unwrap_or_default();
    let stopped_on =
        original.status.as_ref()?.leader.timeline.filter(|_| original.may_have_stopped_unarchived());
    if target.immediate || target.timeline.is_some_and(|timeline| Some(i64::from(timeline)) != stopped_on) {
        return None;
    }
    let time = target.time.map(|time| time.0).or_else(|| last_edit(&observed.cluster))?;
    // Kubernetes stores times in whole seconds, so round up.
    let needed = Timestamp::from_second(time.as_second()).ok()?.checked_add(SignedDuration::from_secs(1));
    Some((original, needed.ok()?))
}

/// When the manifest was last applied. This is "the present" for a restore without a target time.
fn last_edit(cluster: &PostgresCluster) -> Option<Timestamp> {
    let edits = cluster.managed_fields().iter().filter(|entry| entry.subresource.is_none());
    edits.filter_map(|entry| entry.time.clone()).chain(cluster.creation_timestamp()).map(|time| time.0).max()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn cluster(metadata: &Value, restore: &Value) -> PostgresCluster {
        let spec = json!({"storage": {"size": "1Gi"}, "bootstrap": {"restore": restore}});
        let mut cluster = PostgresCluster::new("pg", serde_json::from_value(spec).unwrap());
        cluster.metadata = serde_json::from_value(metadata.clone()).unwrap();
        cluster
    }

    #[test]
    fn a_recent_restore_to_an_earlier_moment_suspends_the_retention() {
        let original = cluster(&json!({"uid": "original"}), &Value::Null);
        let until = |metadata: &Value, restore: &Value| {
            let now = "2026-01-10T00:00:00Z".parse().unwrap();
            keep_backups_until(&cluster(metadata, restore), &original, now).map(|time| time.to_string())
        };
        let mut recent = json!({"creationTimestamp": "2026-01-09T00:00:00Z"});
        let earlier = json!({"cluster": "pg", "target": {"time": "2025-12-24T00:00:00Z"}});
        assert_eq!(until(&recent, &earlier).as_deref(), Some("2026-01-10T00:30:00Z"));
        assert_eq!(until(&recent, &json!({"cluster": "pg"})), None);
        assert_eq!(until(&json!({"creationTimestamp": "2026-01-01T00:00:00Z"}), &earlier), None);
        recent["ownerReferences"] =
            json!([{"apiVersion": "v", "kind": "k", "name": "pg", "uid": "original"}]);
        assert_eq!(until(&recent, &earlier), None, "a drill");
    }
}

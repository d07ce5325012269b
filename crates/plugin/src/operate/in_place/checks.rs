//! Decides from a PostgresCluster alone whether it may be restored in place, and from which backups.

use anyhow::{Context as _, Result, bail, ensure};
use api::conditions::types;
use api::{Capability, DeletionPolicy, PostgresCluster, RepositoryStatus, Restore, RestoreTarget};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt as _;

use super::journal::Present;
use crate::operate::{backup, ensure_not_paused, upgrade};
use crate::{cli, members, moment};

/// Each tool, with the labels or annotations and the field managers by which it shows.
const GITOPS_TOOLS: [(&str, [&str; 2], [&str; 2]); 2] = [
    (
        "Flux",
        ["kustomize.toolkit.fluxcd.io/name", "helm.toolkit.fluxcd.io/name"],
        ["kustomize-controller", "helm-controller"],
    ),
    (
        "Argo CD",
        ["argocd.argoproj.io/tracking-id", "argocd.argoproj.io/instance"],
        ["argocd-controller", "argocd-application-controller"],
    ),
];

pub(super) fn ensure_replaceable(cluster: &PostgresCluster) -> Result<()> {
    let name = cluster.name_any();
    backup::ensure_repository(cluster, None)?;
    ensure_not_paused(cluster)?;
    ensure!(
        cluster.spec.deletion_policy == DeletionPolicy::Retain,
        "{name} has deletionPolicy: Delete, so its deletion would take its passwords and its CA along; set Retain first"
    );
    ensure!(
        cluster.spec.site.is_none() && cluster.site_status().is_none(),
        "{name} is one of two sites, whose partner could not follow; see the steps in docs/go-back-in-time.md"
    );
    ensure!(
        upgrade::pending_target(cluster).is_none(),
        "a major upgrade of {name} is pending; finish it, or run `kubectl matriarch upgrade --cancel`"
    );
    for (type_, status) in [(types::SPEC_VALID, "False"), (types::ROLL_OUT_HALTED, "True")] {
        if let Some(condition) = members::condition(cluster, type_).filter(|it| it.status == status) {
            bail!(
                "a new cluster with the spec of {name} might not start, so correct that first: {}",
                condition.message
            );
        }
    }
    let pinned = cluster.status.as_ref().and_then(|status| status.pinned.as_ref());
    ensure!(
        pinned.is_some_and(|it| it.oldest_agent.supports(Capability::StopReport)),
        "the agents of {name} are too old to report whether all WAL is archived; `kubectl matriarch restart` replaces them"
    );
    Ok(())
}

/// Only a stopping primary looks at the store, so the report of an earlier stop may no longer be true.
pub(super) fn ensure_running(cluster: &PostgresCluster) -> Result<()> {
    ensure!(
        cluster.spec.instances > 0,
        "{0} is stopped, so nobody can check that its backups still have its data; start it with `kubectl matriarch start {0}`",
        cluster.name_any()
    );
    Ok(())
}

pub(super) fn ensure_unmanaged(cluster: &PostgresCluster, is_suspended: bool) -> Result<()> {
    let has_key =
        |key: &&str| cluster.labels().contains_key(*key) || cluster.annotations().contains_key(*key);
    let has_manager =
        |name: &&str| cluster.managed_fields().iter().any(|it| it.manager.as_deref() == Some(*name));
    let tool = GITOPS_TOOLS
        .iter()
        .find(|(_, keys, managers)| keys.iter().any(has_key) || managers.iter().any(has_manager));
    if let Some((tool, ..)) = tool.filter(|_| !is_suspended) {
        bail!(
            "{} is managed by {tool}, which would start it again or create it empty; suspend that, and pass --gitops-suspended",
            cluster.name_any()
        );
    }
    Ok(())
}

pub(super) fn target(arguments: &cli::Restore) -> RestoreTarget {
    let time = arguments.to.as_ref().map(|to| MicroTime(to.time));
    RestoreTarget { time, lsn: arguments.to_lsn.clone(), ..RestoreTarget::default() }
}

/// Without `--repository`, the first one that covers the target is chosen.
pub(super) fn choose_source(cluster: &PostgresCluster, arguments: &cli::Restore) -> Result<Restore> {
    let name = cluster.name_any();
    backup::ensure_repository(cluster, arguments.repository.as_deref())?;
    let report = cluster.status.as_ref().and_then(|status| status.backup.as_ref());
    let report = report.filter(|it| it.repositories.iter().any(is_whole)).with_context(|| {
        format!("no repository of {name} has a backup and all WAL since, so its present data would be lost; see its condition BackupHealthy")
    })?;
    let restore_from = |repository: &String| Restore {
        repository: Some(repository.clone()),
        cluster_uid: Some(arguments.from_directory.clone().unwrap_or_else(|| report.cluster_uid.clone())),
        target: Some(target(arguments)),
        // The target may lie after the first database was dropped.
        allow_missing_database: true,
        ..Restore::default()
    };
    let candidates: Vec<Restore> = match &arguments.repository {
        Some(named) => vec![restore_from(named)],
        None => report.repositories.iter().map(|it| restore_from(&it.name)).collect(),
    };
    let covering = candidates.iter().find(|it| ensure_in_window(cluster, it).is_ok());
    let chosen = covering.or(candidates.first()).context("the status lists no repository")?;
    ensure_in_window(cluster, chosen)?;
    Ok(chosen.clone())
}

fn is_whole(repository: &RepositoryStatus) -> bool {
    repository.restorable_from.is_some() && repository.gap.is_none()
}

/// Fails if the status shows that the target is out of reach, or that a gap follows it. The status says nothing about
/// another directory, which is therefore always rehearsed.
pub(super) fn ensure_in_window(cluster: &PostgresCluster, restore: &Restore) -> Result<()> {
    let name = cluster.name_any();
    let report = cluster.status.as_ref().and_then(|status| status.backup.as_ref());
    let report = report.with_context(|| format!("{name} reports no backups"))?;
    let time = restore.target.as_ref().and_then(|target| target.time.as_ref());
    let Some(time) = time.filter(|_| restore.cluster_uid.as_ref() == Some(&report.cluster_uid)) else {
        return Ok(());
    };
    let wanted = restore.repository.as_deref().unwrap_or_default();
    let repository =
        report.repository(wanted).with_context(|| format!("{name} makes no backups in {wanted}"))?;
    if let Some(gap) = &repository.gap {
        bail!(
            "the repository {wanted} lacks the WAL segment {}, so it cannot restore what came after that",
            gap.last_segment
        );
    }
    let from = repository
        .restorable_from
        .as_ref()
        .with_context(|| format!("the repository {wanted} has no backup yet"))?;
    ensure!(
        from.0 <= time.0,
        "{name} can be restored only from {} on, because {wanted} has no earlier backup, or a gap before that; choose a later time",
        moment::write(from.0)
    );
    Ok(())
}

/// Finds the repository that can bring back all that a stopped cluster has. `epoch` is that of its record.
pub(super) fn find_present(cluster: &PostgresCluster, restore: &Restore, epoch: u64) -> Result<Present> {
    let name = cluster.name_any();
    let stop = cluster.current_stop().filter(|stop| u64::try_from(stop.epoch) == Ok(epoch));
    let stop = stop
        .with_context(|| format!("the last primary of {name} has not reported that it archived all WAL"))?;
    let time = restore.target.as_ref().and_then(|target| target.time.as_ref());
    ensure!(
        time.is_none_or(|time| time.0 <= stop.wal_end.covers.0),
        "the target lies after the stop of {name}"
    );
    let report = cluster.status.as_ref().and_then(|status| status.backup.as_ref());
    let report = report.with_context(|| format!("{name} reports no backups"))?;
    let is_written =
        |name: &str| cluster.spec.backup.as_ref().is_some_and(|it| it.find_written(Some(name)).is_some());
    let mut whole = report
        .repositories
        .iter()
        .filter(|it| is_whole(it) && is_written(&it.name) && !stop.unarchived_in.contains(&it.name));
    let repository = whole.next().with_context(|| {
        format!("no repository has a backup and all WAL up to the stop of {name}, so its present data would be lost; repair the archive, and make a backup")
    })?;
    Ok(Present {
        repository: repository.name.clone(),
        directory: report.cluster_uid.clone(),
        lsn: stop.wal_end.lsn.clone(),
        checked_at: stop.wal_end.covers.0,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOON: &str = "2026-12-24T12:00:00Z";

    fn stopped(change: impl FnOnce(&mut Value)) -> PostgresCluster {
        let volume = |name: &str| json!({"name": name, "volume": {"size": "1Gi"}});
        let whole = |name: &str| json!({"name": name, "restorableFrom": NOON});
        let mut object = json!({
            "metadata": {"name": "pg"},
            "spec": {"instances": 0, "storage": {"size": "1Gi"}, "backup": {"repositories": [volume("a"), volume("b")]}},
            "status": {"epoch": 3, "pinned": {"version": 17, "agentImage": "", "oldestAgent": 5},
                "backup": {"clusterUid": "own", "repositories": [whole("a"), whole("b")]},
                "lastStop": {"epoch": 3, "walEnd": {"covers": "2026-12-24T18:00:00Z", "lsn": "0/9000000", "segment": ""}}},
        });
        change(&mut object);
        serde_json::from_value(object).unwrap()
    }

    fn restore(directory: &str, time: &str) -> Restore {
        serde_json::from_value(json!({"repository": "a", "clusterUid": directory, "target": {"time": time}}))
            .unwrap()
    }

    #[test]
    fn the_present_needs_one_repository_with_everything() {
        let found = |cluster: PostgresCluster, epoch| {
            find_present(&cluster, &restore("own", NOON), epoch).ok().map(|it| it.repository)
        };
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
    fn a_target_before_the_window_or_a_gap_is_refused() {
        let early = "2026-12-24T11:59:59Z";
        let gap = json!({"lastSegment": "7", "cause": "Dropped"});
        let with_gap = stopped(|it| it["status"]["backup"]["repositories"][0]["gap"] = gap);
        assert!(ensure_in_window(&stopped(|_| {}), &restore("own", NOON)).is_ok());
        assert!(ensure_in_window(&stopped(|_| {}), &restore("own", early)).is_err());
        assert!(ensure_in_window(&with_gap, &restore("own", NOON)).is_err());
        assert!(ensure_in_window(&stopped(|_| {}), &restore("earlier", early)).is_ok());
    }

    #[test]
    fn a_cluster_that_could_not_come_back_whole_is_refused() {
        assert!(ensure_replaceable(&stopped(|_| {})).is_ok());
        for (part, field, value, words) in [
            ("spec", "deletionPolicy", json!("Delete"), "set Retain first"),
            ("spec", "site", json!({"name": "east", "partner": "west", "group": "shop"}), "two sites"),
            ("spec", "paused", json!(true), "paused"),
            ("spec", "version", json!(18), "major upgrade"),
            ("status", "pinned", json!({"version": 17, "agentImage": "", "oldestAgent": 4}), "too old"),
        ] {
            let why = ensure_replaceable(&stopped(|it| it[part][field] = value)).unwrap_err().to_string();
            assert!(why.contains(words), "{why}");
        }
    }

    #[test]
    fn a_gitops_tool_must_be_suspended() {
        for (field, value) in [
            ("labels", json!({"helm.toolkit.fluxcd.io/name": "shop"})),
            ("annotations", json!({"argocd.argoproj.io/tracking-id": "shop"})),
            ("managedFields", json!([{"manager": "argocd-controller"}])),
        ] {
            let cluster = stopped(|it| it["metadata"][field] = value);
            assert!(ensure_unmanaged(&cluster, false).is_err() && ensure_unmanaged(&cluster, true).is_ok());
        }
        assert!(ensure_unmanaged(&stopped(|_| {}), false).is_ok());
    }
}

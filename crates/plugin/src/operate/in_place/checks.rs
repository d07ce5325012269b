//! Decides from a PostgresCluster alone whether it may be restored in place.

use anyhow::{Result, bail, ensure};
use api::health::Kind;
use api::{DeletionPolicy, PostgresCluster};
use kube::ResourceExt as _;

use crate::operate::{backup, ensure_not_paused, upgrade};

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
    for (type_, status) in [(Kind::SpecValid, "False"), (Kind::RollOutHalted, "True")] {
        if let Some(condition) = cluster.condition(type_).filter(|it| it.status == status) {
            bail!(
                "a new cluster with the spec of {name} might not start, so correct that first: {}",
                condition.message
            );
        }
    }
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

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::*;

    pub(crate) const NOON: &str = "2026-12-24T12:00:00Z";

    pub(crate) fn stopped(change: impl FnOnce(&mut Value)) -> PostgresCluster {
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

    #[test]
    fn a_cluster_that_could_not_come_back_whole_is_refused() {
        assert!(ensure_replaceable(&stopped(|_| {})).is_ok());
        for (part, field, value, words) in [
            ("spec", "deletionPolicy", json!("Delete"), "set Retain first"),
            ("spec", "site", json!({"name": "east", "partner": "west", "group": "shop"}), "two sites"),
            ("spec", "paused", json!(true), "paused"),
            ("spec", "version", json!(18), "major upgrade"),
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

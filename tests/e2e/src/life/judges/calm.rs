//! Finds the failovers, clones and restarts of containers that no fault explains.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use api::health::Reason;
use api::names::labels;
use api::{FailoverCode, PostgresCluster};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use crate::life::entry::Allowance;
use crate::life::expected::RoundFacts;
use crate::snapshot::ClusterSnapshot;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum IncidentKind {
    Failover,
    MemberRestart,
    RepositoryRestart,
    OtherRestart,
}

/// Incidents are collected as they happen, because a later switchover or a new pod would hide them.
#[derive(Default)]
pub(super) struct Incidents {
    known: BTreeSet<String>,
    of_round: Vec<(IncidentKind, String)>,
    /// What the manual announces for the states that this round has passed through.
    announced: BTreeSet<IncidentKind>,
}

impl Incidents {
    pub(super) fn observe_pod(&mut self, pod: &Pod) {
        let kind = if pod.labels().contains_key(labels::POOL) {
            IncidentKind::MemberRestart
        } else if pod.labels().contains_key(labels::REPOSITORY) {
            IncidentKind::RepositoryRestart
        } else {
            IncidentKind::OtherRestart
        };
        let name = format!("{} ({})", pod.name_any(), pod.uid().unwrap_or_default());
        let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        for container in containers.filter(|container| container.restart_count > 0) {
            self.add(kind, format!("restart {} of {} in {name}", container.restart_count, container.name));
        }
    }

    pub(super) fn observe_cluster(&mut self, cluster: &PostgresCluster) {
        let Some(status) = &cluster.status else { return };
        let has_reason = |reason: Reason| status.operator.conditions.iter().any(|it| it.reason == reason);
        // An upgrade changes the image of running pods, and a backup volume restarts for a new certificate.
        if has_reason(Reason::Upgrading) {
            self.announced.insert(IncidentKind::MemberRestart);
        }
        if has_reason(Reason::Rotating) {
            self.announced.insert(IncidentKind::RepositoryRestart);
        }
        if let Some(change) = &status.leader.last_failover
            && change.from.as_ref().is_some_and(|from| *from != change.to)
            && change.reason_code != Some(FailoverCode::Switchover)
        {
            let text = format!("a failover to {} at {}: {}", change.to, change.at.0, change.reason);
            self.add(IncidentKind::Failover, text);
        }
    }

    fn add(&mut self, kind: IncidentKind, text: String) {
        if self.known.insert(text.clone()) {
            self.of_round.push((kind, text));
        }
    }

    pub(super) fn end_round(&mut self, round: &RoundFacts, cloned: &[String]) -> Result<()> {
        let mut announced = std::mem::take(&mut self.announced);
        if round.number == 0 {
            // The operator may have restarted before this life began.
            announced.insert(IncidentKind::OtherRestart);
        }
        // Members that start together elect any of them.
        if round.allowed.contains(&Allowance::Downtime) || round.allowed.contains(&Allowance::NewCluster) {
            announced.insert(IncidentKind::Failover);
        }
        let incidents = self.of_round.drain(..).filter(|(kind, _)| !announced.contains(kind));
        let mut found: Vec<String> = incidents.map(|(_, text)| text).collect();
        if !round.allowed.contains(&Allowance::Clone) {
            found.extend(cloned.iter().map(|member| format!("a clone of {member}")));
        }
        ensure!(round.has_fault || found.is_empty(), "a round without a fault had {}", found.join(", and "));
        Ok(())
    }
}

/// Identifies the data directory of each member.
#[derive(Default)]
pub(super) struct Copies {
    /// Changes with a restore, an upgrade or a takeover, which give every member another directory.
    database: String,
    directories: BTreeMap<String, String>,
}

impl Copies {
    pub(super) fn new(seen: &ClusterSnapshot, directories: BTreeMap<String, String>) -> Self {
        let system = seen.status().and_then(|status| status.operator.system_identifier.as_ref());
        let archive = seen.status().and_then(|status| Some(&status.leader.backup.as_ref()?.cluster_uid));
        Self { database: format!("{system:?} {archive:?}"), directories }
    }

    /// A member that was away does not count: the manual announces a clone if its WAL is gone.
    pub(super) fn replaced_since(&self, before: &Self) -> Vec<String> {
        if self.database != before.database {
            return Vec::new();
        }
        let is_replaced =
            |name: &&String| before.directories.get(*name).is_some_and(|old| *old != self.directories[*name]);
        self.directories.keys().filter(is_replaced).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn round(allowance: Allowance) -> RoundFacts {
        RoundFacts { number: 1, allowed: [allowance].into(), ..RoundFacts::default() }
    }

    fn cluster(code: &str) -> PostgresCluster {
        serde_json::from_value(json!({
            "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster", "metadata": {},
            "spec": {"storage": {"size": "1Gi"}},
            "status": {"phase": "Healthy", "lastFailover": {
                "from": "pg-0", "to": "pg-1", "at": "2026-12-24T15:30:00Z",
                "reason": code, "reasonCode": code,
            }},
        }))
        .unwrap()
    }

    #[test]
    fn a_failover_needs_a_fault_or_a_stop_even_if_a_switchover_follows() {
        for (allowance, has_fault, passes) in [
            (Allowance::Switchover, false, false),
            (Allowance::Switchover, true, true),
            (Allowance::Downtime, false, true),
        ] {
            let mut incidents = Incidents::default();
            incidents.observe_cluster(&cluster("NotHeard"));
            incidents.observe_cluster(&cluster("Switchover"));
            assert_eq!(
                incidents.end_round(&RoundFacts { has_fault, ..round(allowance) }, &[]).is_ok(),
                passes
            );
        }
    }

    #[test]
    fn a_restart_counts_in_one_round() {
        let pod = json!({"status": {"containerStatuses": [{"name": "postgres", "restartCount": 1}]}});
        let pod = serde_json::from_value(pod).unwrap();
        let mut incidents = Incidents::default();
        for passes in [false, true] {
            incidents.observe_pod(&pod);
            assert_eq!(incidents.end_round(&round(Allowance::Switchover), &[]).is_ok(), passes);
        }
    }

    #[test]
    fn another_directory_is_a_clone_that_must_be_announced() {
        let copies =
            |id: &str| Copies { directories: [("pg-1".into(), id.into())].into(), ..Copies::default() };
        assert!(copies("a").replaced_since(&copies("a")).is_empty());
        assert!(copies("a").replaced_since(&Copies::default()).is_empty());
        let cloned = copies("b").replaced_since(&copies("a"));
        assert!(Incidents::default().end_round(&round(Allowance::Switchover), &cloned).is_err());
        assert!(Incidents::default().end_round(&round(Allowance::Clone), &cloned).is_ok());
    }
}

//! `status`: one screen about a cluster, or one line about each of several.

mod findings;
mod import;
mod member_warnings;
mod operator_lease;
mod site;
mod staleness;
mod text;

use std::collections::BTreeMap;

use anyhow::Result;
use api::{LastFailover, PoolRole, PostgresCluster};
use ha::Postgres;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde::Serialize;

use self::findings::Finding;
use super::evidence::Evidence;
use crate::agent::{AgentReport, Agents};
use crate::cli::{self, Format};
use crate::connection::{Cluster, Connection};
use crate::outcome::Outcome;
use crate::{members, terminal};

/// What `-o json` prints. Null means unknown.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Overview {
    name: String,
    namespace: String,
    phase: Option<api::Phase>,
    /// Whether the members contradict the phase or the conditions, or no operator updates them.
    stale: bool,
    leader: Option<String>,
    pub(super) members: Vec<Member>,
    findings: Vec<Finding>,
    last_failover: Option<LastFailover>,
    repositories: Vec<Repository>,
    logical_slots: Option<Vec<api::LogicalSlotStatus>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upgrade: Option<api::major_upgrade::UpgradeStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    import: Option<api::ImportStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<site::SiteOverview>,
    #[serde(skip)]
    has_backup_spec: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Member {
    pub(super) name: String,
    role: &'static str,
    ready: Option<bool>,
    state: String,
    #[serde(skip)]
    has_stream_fault: bool,
    pub(super) lag_bytes: Option<u64>,
    node: Option<String>,
    version: Option<String>,
    volume_used_bytes: Option<u64>,
    volume_size_bytes: Option<u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    derived_parameters: BTreeMap<String, String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Repository {
    name: String,
    last_backup: Option<Timestamp>,
    restorable_from: Option<Timestamp>,
    restorable_until: Option<Timestamp>,
}

pub(crate) async fn print(connection: &Connection, arguments: &cli::Show) -> Result<Outcome> {
    use futures::{StreamExt as _, TryStreamExt as _};
    const CLUSTERS_AT_ONCE: usize = 8;
    let clusters = connection.clusters(&arguments.cluster).await.map_err(staleness::note_api_outage)?;
    for why in &clusters.unreadable {
        terminal::warn(why);
    }
    let absence = operator_lease::describe_absence(&connection.client).await;
    let reads = futures::stream::iter(&clusters.readable).map(|it| Overview::read(it, absence.clone()));
    let all: Vec<Overview> = reads.buffered(CLUSTERS_AT_ONCE).try_collect().await?;
    match (arguments.output, all.as_slice()) {
        // As in kubectl, the form of the JSON depends on the command line alone.
        (Format::Json | Format::Yaml, [one])
            if arguments.cluster.name.is_some() && !connection.flags.all_namespaces =>
        {
            terminal::print_data(arguments.output, one)?;
        }
        (Format::Json | Format::Yaml, _) => {
            terminal::print_data(arguments.output, &serde_json::json!({"items": all}))?;
        }
        (Format::Text, [one]) => terminal::print(&text::of_one(one))?,
        (Format::Text, _) => terminal::print(&text::of_several(&all))?,
    }
    let needs_attention = all.iter().any(Overview::needs_attention) || !clusters.unreadable.is_empty();
    Ok(if needs_attention { Outcome::NeedsAttention } else { Outcome::Success })
}

impl Overview {
    pub(super) async fn read(cluster: &Cluster, operator_absence: Option<String>) -> Result<Self> {
        let pods = cluster.pods().await?;
        Ok(Self::new(&cluster.object, &pods, &Agents::ask(&cluster.api(), &pods).await, operator_absence))
    }

    pub(super) fn new(
        cluster: &PostgresCluster,
        pods: &[Pod],
        agents: &Agents,
        operator_absence: Option<String>,
    ) -> Self {
        let status = cluster.status.clone().unwrap_or_default();
        let leader = members::leader(cluster, pods).map(Pod::name_any);
        let mut names = members::names(cluster);
        names.extend(pods.iter().map(Pod::name_any).filter(|it| !names.contains(it)).collect::<Vec<_>>());
        let member = |name: String| {
            let pod = pods.iter().find(|pod| pod.name_any() == name);
            Member::new(cluster, name, pod, agents, leader.as_deref())
        };
        let members: Vec<Member> = names.into_iter().map(member).collect();
        let repositories = status.leader.backup.iter().flat_map(|it| &it.repositories).map(|it| Repository {
            name: it.name.clone(),
            last_backup: it.last_backup.as_ref().map(|last| last.finished_at.0),
            restorable_from: it.restorable_from.as_ref().map(|time| time.0),
            restorable_until: it.restorable_until.as_ref().map(|time| time.0),
        });
        let why_stale =
            staleness::find_contradiction(cluster, &members, Evidence { pods, agents }).or(operator_absence);
        Self {
            name: cluster.name_any(),
            namespace: cluster.namespace().unwrap_or_default(),
            phase: status.operator.phase,
            stale: why_stale.is_some(),
            findings: findings::find(cluster, &members, pods, agents, why_stale),
            leader,
            members,
            repositories: repositories.collect(),
            last_failover: status.leader.last_failover,
            logical_slots: status.leader.logical_slots,
            upgrade: status.operator.upgrade,
            import: import::current(cluster).cloned(),
            site: site::SiteOverview::of(cluster),
            has_backup_spec: cluster.spec.backup.is_some(),
        }
    }

    fn needs_attention(&self) -> bool {
        self.findings.iter().any(|finding| finding.needs_attention)
    }
}

impl Member {
    fn new(
        cluster: &PostgresCluster,
        name: String,
        pod: Option<&Pod>,
        agents: &Agents,
        leader: Option<&str>,
    ) -> Self {
        let (report, reported) = (agents.reports.get(&name), members::status(cluster, &name));
        let volume = report.and_then(AgentReport::volume);
        let is_silent = report.is_none() && agents.forbidden.is_none();
        let ready =
            pod.is_some_and(members::is_ready) && report.is_none_or(|it| it.status.ready != Some(false));
        let stream_fault =
            leader.filter(|it| *it != name).and_then(|leader| agents.stream_fault(leader, &name));
        let state = match (pod, agents.view(&name).map(|view| &view.postgres)) {
            (None, _) => "no pod",
            (Some(pod), _) if pod.metadata.deletion_timestamp.is_some() => "terminating",
            (Some(pod), _)
                if pod.status.as_ref().is_some_and(|it| it.phase.as_deref() == Some("Pending")) =>
            {
                "pending"
            }
            _ if is_silent => "no answer",
            _ if agents.volume_problem(&name).is_some() => "faulty volume",
            _ if reported.and_then(|it| it.replay.as_ref()).is_some_and(|it| it.held) => "held",
            (_, Some(Postgres::Standby(standby))) if ready && standby.streaming => {
                stream_fault.unwrap_or("streaming")
            }
            _ if ready => "ready",
            (_, Some(Postgres::Busy { with })) => with,
            (_, Some(Postgres::Starting)) => "starting",
            (_, Some(Postgres::Stopped(_))) => "stopped",
            (_, Some(Postgres::Absent)) => "no data",
            _ => "not ready",
        };
        Self {
            role: match members::pool_role(cluster, &name) {
                _ if leader == Some(&name) => "leader",
                None => "standby",
                Some(PoolRole::Delayed) => "shadow",
                Some(role) => role.as_str(),
            },
            ready: if ready && is_silent { None } else { Some(ready) },
            has_stream_fault: stream_fault.is_some(),
            state: state.to_owned(),
            lag_bytes: leader
                .and_then(|leader| agents.lag(leader, &name))
                .or_else(|| site::lag_of_member(cluster, agents, &name)),
            node: pod.and_then(|pod| pod.spec.as_ref()?.node_name.clone()),
            version: reported.and_then(|it| it.version.as_ref()?.split(' ').next().map(str::to_owned)),
            volume_used_bytes: volume.map(|(used, _)| used),
            volume_size_bytes: volume.map(|(_, size)| size),
            derived_parameters: report.map_or_default(|it| it.status.derived_parameters.clone()),
            name,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn overview(condition: &Value, has_answered: bool) -> Overview {
        let mut condition = condition.clone();
        (condition["message"], condition["lastTransitionTime"]) =
            (json!("do this"), json!("2026-12-24T15:30:00Z"));
        let status =
            json!({"observedGeneration": 1, "phase": "Healthy", "master": "pg-0", "conditions": [condition]});
        let pod = json!({
            "metadata": {"name": "pg-0", "labels": {"role": "master"}},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let mut agents = Agents::default();
        agents.reports.extend(has_answered.then(|| ("pg-0".to_owned(), AgentReport::default())));
        Overview::new(
            &members::example(json!({"instances": 1}), &status),
            &[serde_json::from_value(pod).unwrap()],
            &agents,
            None,
        )
    }

    #[test]
    fn only_some_conditions_need_attention() {
        for (type_, status, reason, is_shown, needs_attention) in [
            ("Ready", "True", "Writable", false, false),
            ("Reconciling", "True", "Rolling", false, false),
            ("Ready", "Unknown", "Unknown", true, true),
            ("Ready", "False", "CommitsWait", true, true),
            ("BackupHealthy", "False", "BackupFails", true, true),
            ("BackupHealthy", "False", "FirstBackup", true, false),
            ("ImageOutdated", "True", "OldMinorVersion", true, false),
            ("ArchiveGap", "True", "WalMissing", true, true),
            ("ArchiveGap", "False", "BackedUp", false, false),
            ("LogicalSlotsProtected", "True", "SlotsReady", false, false),
            ("LogicalSlotsProtected", "False", "VersionTooOld", true, false),
            ("LogicalSlotsProtected", "False", "LogicalSlotLost", true, true),
        ] {
            let overview = overview(&json!({"type": type_, "status": status, "reason": reason}), true);
            assert_eq!(text::of_one(&overview).contains("do this"), is_shown, "{type_} {reason}");
            assert_eq!(overview.needs_attention(), needs_attention, "{type_} {reason}");
        }
    }

    #[test]
    fn logical_slots_are_listed() {
        let status = json!({"logicalSlots": [
            {"name": "old", "lost": "Blocked"},
            {"name": "feed", "database": "app", "active": true, "retainedBytes": 5, "readyMembers": ["pg-1"]},
        ]});
        let cluster = members::example(json!({"instances": 1}), &status);
        let text = text::of_one(&Overview::new(&cluster, &[], &Agents::default(), None));
        let words = console::strip_ansi_codes(&text).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("old ? lost - - feed app active 5 B pg-1"), "{text}");
    }

    #[test]
    fn a_status_that_no_operator_updates_does_not_hide_a_silent_member() {
        let overview = overview(&json!({"type": "Ready", "status": "True", "reason": "Writable"}), false);
        let text = text::of_one(&overview);
        assert!(
            overview.needs_attention() && text.contains("no answer") && !text.contains(": Healthy\n"),
            "{text}"
        );
    }
}

//! Builds, reads and writes the agents' part of the cluster's status (K19).

pub(crate) mod leader_report;
pub(super) mod logical_slots;

use std::collections::BTreeMap;
use std::time::Duration;

use api::settings::ClusterIdentity;
use api::{LastFailover, LeaderStatus, MemberRole, MemberSettings, MemberStatus, PostgresCluster};
use ha::{Announcement, Instant, MemberName, Peer, View};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::{PartialObjectMeta, PartialObjectMetaExt as _};
use kubernetes::pods::PodFacts;
use kubernetes::{Calls, FieldManager, Guarded};
use serde::Serialize;

use self::leader_report::LeaderReport;
use crate::peers::MemberNotes;
use crate::peers::peer_presence::is_present;
use crate::routes::desired::ServingLeader;
use crate::routes::own_pod::PodIdentity;

/// The maximum length of `parametersRefused` in the PostgresCluster's schema.
const MAX_REFUSAL_CHARS: usize = 1000;

/// The status reports an agent that is silent this long. A mere restart takes less time and is not reported.
const REPORTED_UNHEARD_AFTER: Duration = Duration::from_secs(15);

/// Builds the status that a leader writes, or one member of a standby site. It contains no WAL position, lag or age,
/// so that it is not rewritten while the cluster is healthy.
pub(crate) fn leader_status(
    leading: &ServingLeader<'_>,
    (view, announced): (&View, &Announcement),
    (notes, report): (&BTreeMap<MemberName, MemberNotes>, &LeaderReport),
    wanted: &MemberSettings,
    pods: &BTreeMap<String, PodFacts>,
    last_failover: Option<LastFailover>,
    now: Instant,
) -> LeaderStatus {
    let number = |n: u64| i64::try_from(n).ok();
    let is_switchover_requested = view.settings.switchover_in(leading.record.epoch).is_some();
    // Pods of pools sort before those of the default pool, which users look for first.
    let mut plans: Vec<_> = wanted.members.iter().collect();
    plans.sort_by_key(|(_, plan)| plan.pool != api::names::DEFAULT_POOL);
    let members = plans
        .into_iter()
        .map(|(name, plan)| {
            let own = *name == view.member.name.0;
            let member = MemberName(name.clone());
            let heard = view.peers.get(&member).map(|peer| &peer.announcement);
            let peer = if own { Some(announced) } else { heard };
            let findings = notes.get(&member);
            let is_heard = own || heard_lately(view, &member, now);
            let streaming = leading.primary.and(view.peers.get(&member)).map(|peer| {
                is_streaming(leading, view, peer, findings.is_some_and(|notes| notes.fills_spool), now)
            });
            MemberStatus {
                name: name.clone(),
                pool: Some(plan.pool.clone()),
                role: Some(if own && leading.primary.is_some() {
                    MemberRole::Master
                } else {
                    MemberRole::Replica
                }),
                timeline: peer
                    .filter(|peer| peer.is_of(leading.record))
                    .and_then(|peer| peer.timeline)
                    .map(|timeline| i64::from(timeline.0)),
                streaming,
                sealed_below: peer.and_then(|peer| number(peer.sealed_below.0)),
                version: peer.and_then(|peer| peer.version.clone()),
                pending_restart: peer.and_then(|peer| peer.pending_restart),
                observed_generation: peer.and_then(|peer| peer.observed_generation),
                parameters_refused: peer.and_then(refusal),
                parameters_refused_code: peer.and(findings).and_then(|notes| notes.parameters_refused_code),
                problem_code: if is_heard {
                    findings.and_then(|findings| findings.problem_code)
                } else {
                    Some(api::ProblemCode::NotHeard)
                },
                problem: if is_heard {
                    findings.and_then(|findings| findings.problem.clone())
                } else {
                    Some(format!(
                        "{} does not hear its agent",
                        leading.primary.map_or(view.member.name.0.as_str(), |_| "the leader")
                    ))
                },
                volume_fault: peer.and_then(super::member_problem::volume_fault::for_status),
                progress: None,
                // A silent shadow stays held, but nobody can tell what a dump of it would show.
                replay: findings
                    .and_then(|notes| notes.replay.clone())
                    .map(|replay| api::ReplayStatus { until: replay.until.filter(|_| is_heard), ..replay }),
                recovering: is_heard && findings.is_some_and(|it| it.recovering),
                lags_for_switchover: is_switchover_requested
                    && peer
                        .zip(leading.primary)
                        .is_some_and(|(peer, primary)| ha::lags_for_switchover(primary, &peer.member)),
                // Only the leader compares passwords with their Secrets. A peer can only have an outdated
                // result from its own time as leader, so ignore that result.
                passwords_differ: findings
                    .filter(|_| own)
                    .and_then(|findings| findings.passwords_differ.clone()),
                diverged_wal: findings.map_or_default(|findings| findings.diverged_wal.clone()),
                outgrown: findings.and_then(|findings| findings.outgrown),
                restore_bytes: findings.and_then(|findings| findings.restore_bytes),
                used_bytes: findings.filter(|_| is_heard).and_then(|findings| findings.used_bytes),
                node: if own {
                    Some(view.node.clone())
                } else {
                    pods.get(name).and_then(|pod| pod.node.clone())
                },
                certificates: peer.and_then(|peer| peer.certificates.clone()),
                zone: plan.zone.clone(),
            }
        })
        .collect();
    LeaderStatus {
        master: leading.primary.map(|_| view.member.name.0.clone()),
        epoch: number(leading.record.epoch.0),
        timeline: leading
            .primary
            .map(|_| leading.record.timeline)
            .or(announced.timeline)
            .map(|it| i64::from(it.0)),
        members,
        databases: report.databases.to_vec(),
        roles_without_resource: report.roles_without_resource.to_vec(),
        backup: report.backup.as_deref().cloned(),
        wal_switch: report.wal_switch.clone(),
        proxies: report.proxies.clone(),
        logical_slots: report.logical_slots.as_deref().map(<[_]>::to_vec),
        upgrade_report: report.upgrade.clone(),
        last_failover,
    }
}

/// The protocol ignores the walsender of a passive member, so that member's own word counts.
fn is_streaming(
    leading: &ServingLeader<'_>,
    view: &View,
    peer: &Peer,
    fills_spool: bool,
    now: Instant,
) -> bool {
    let announced = &peer.announcement;
    if announced.passive {
        return (fills_spool || announced.streams_from.as_ref() == Some(&view.member))
            && is_present(peer, now);
    }
    leading
        .primary
        .and_then(|it| it.walsenders.get(&announced.member.incarnation))
        .is_some_and(|sender| sender.streaming)
}

/// Why PostgreSQL refuses this member's parameters, truncated to the schema's limit.
pub(crate) fn refusal(announced: &Announcement) -> Option<String> {
    announced.parameters_refused.as_ref().map(|why| why.chars().take(MAX_REFUSAL_CHARS).collect())
}

fn heard_lately(view: &View, member: &MemberName, now: Instant) -> bool {
    view.peers.get(member).is_some_and(|peer| now.since(peer.heard_at) < REPORTED_UNHEARD_AFTER)
}

pub(crate) async fn read_status(calls: &Calls, own_pod: &PodIdentity) -> anyhow::Result<LeaderStatus> {
    let read: Guarded<PostgresCluster> = calls.get_status(&own_pod.namespace, &own_pod.cluster).await?;
    match read.0 {
        Ok(cluster) => Ok(cluster.status.unwrap_or_default().leader),
        Err(unreadable) => unreadable.status().ok_or_else(|| anyhow::anyhow!(unreadable.reason)),
    }
}

pub(crate) async fn apply_agent_status(
    calls: &Calls,
    own_pod: &PodIdentity,
    uid: &str,
    status: &LeaderStatus,
) -> anyhow::Result<()> {
    apply_as(calls, FieldManager::AGENT_STATUS, (&own_pod.namespace, &own_pod.cluster, uid), status).await
}

/// A field of the status that a member writes whether or not it leads. Its JSON is a status with only that field.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum StatusField<'a> {
    Restored(&'a api::Restored),
    Import(&'a api::ImportStatus),
    LastRefusedImage(&'a api::RefusedImage),
    LastStop(&'a api::LastStop),
    Site(&'a api::site::SiteStatus),
}

impl StatusField<'_> {
    /// Each field has its own manager, so that a write of one field does not remove another.
    pub(crate) fn manager(&self) -> FieldManager {
        match self {
            Self::Restored(_) => FieldManager::RESTORE_STATUS,
            Self::Import(_) => FieldManager::IMPORT_STATUS,
            Self::LastRefusedImage(_) => FieldManager::IMAGE_STATUS,
            Self::LastStop(_) => FieldManager::STOP_STATUS,
            Self::Site(_) => FieldManager::SITE_STATUS,
        }
    }
}

pub(crate) async fn apply_status(
    calls: &Calls,
    cluster: &ClusterIdentity,
    field: StatusField<'_>,
) -> anyhow::Result<()> {
    apply_as(calls, field.manager(), (&cluster.namespace, &cluster.name, &cluster.uid), &field).await
}

/// Applies a part of the status as `manager`, if the PostgresCluster still has this UID.
async fn apply_as(
    calls: &Calls,
    manager: FieldManager,
    (namespace, cluster, uid): (&str, &str, &str),
    status: &impl Serialize,
) -> anyhow::Result<()> {
    let metadata = ObjectMeta {
        name: Some(cluster.to_owned()),
        namespace: Some(namespace.to_owned()),
        uid: Some(uid.to_owned()),
        ..ObjectMeta::default()
    };
    let object: PartialObjectMeta<PostgresCluster> = metadata.into_request_partial();
    calls.apply_status(manager, &object, status).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::PostgresClusterStatus;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_single_field_is_sent_under_its_name_in_the_status() {
        let image = api::RefusedImage { image: "pg:17".into(), pod_uid: "u".into(), message: "why".into() };
        let status = PostgresClusterStatus { last_refused_image: Some(image.clone()), ..Default::default() };
        assert_eq!(json!(StatusField::LastRefusedImage(&image)), json!(status));
    }
}

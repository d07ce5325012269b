//! Selects what a user should read about a cluster. The messages of conditions include the remedy.

use api::PostgresCluster;
use api::health::{Kind, Level};
use api::major_upgrade::UpgradeStep;
use api::requests::RequestState;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::ResourceExt as _;
use serde::Serialize;

use super::Member;
use crate::agent::Agents;
use crate::members;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Finding {
    /// A condition's type, a request, a member, or the reason of a member's warning.
    pub(super) subject: String,
    pub(super) message: String,
    pub(super) needs_attention: bool,
}

pub(super) fn find(
    cluster: &PostgresCluster,
    shown: &[Member],
    pods: &[Pod],
    agents: &Agents,
    why_stale: Option<String>,
) -> Vec<Finding> {
    let mut found = of_conditions(cluster);
    super::site::add_findings(cluster, &mut found);
    let mut add = |subject: &str, message: String, needs_attention| {
        found.push(Finding { subject: subject.to_owned(), message, needs_attention });
    };
    if let Some(why_stale) = why_stale {
        let remedy = "if that lasts, check that the operator runs, and see `kubectl matriarch explain`";
        add("Status", format!("it is stale: {why_stale}; {remedy}"), true);
    }
    for member in shown.iter().filter(|member| member.ready.is_none()) {
        let message = "its pod is ready, but this plugin cannot reach its agent; try again";
        add(&member.name, message.to_owned(), true);
    }
    for (name, request) in cluster.status.iter().flat_map(|it| &it.operator.requests) {
        if matches!(request.state, RequestState::Waiting | RequestState::Running) {
            add(name, format!("{:?}: {}", request.state, request.message), false);
        }
    }
    if let Some(upgrade) = cluster.status.as_ref().and_then(|it| it.operator.upgrade.as_ref())
        && upgrade.step != UpgradeStep::Done
        && !members::has_status(cluster, Kind::UpgradeBlocked, "True")
    {
        add(&format!("Upgrade to {}", upgrade.to), format!("{:?}: {}", upgrade.step, upgrade.message), false);
    }
    if cluster.spec.paused {
        add("Paused", "the operator changes nothing until you unset spec.paused".to_owned(), false);
    } else if !members::is_observed(cluster) {
        let remedy = if is_just_edited(cluster) { " yet" } else { "; if that lasts, check that it runs" };
        add("Operator", format!("it has not acted on the latest spec{remedy}"), true);
    }
    // The conditions stay as they were while the operator is down.
    if !members::has_status(cluster, Kind::Degraded, "True")
        && !members::has_status(cluster, Kind::Ready, "False")
    {
        for member in shown.iter().filter(|member| member.ready == Some(false)) {
            add(&member.name, format!("{}, which the operator has not reported yet", member.state), true);
        }
    }
    if !members::has_status(cluster, Kind::VolumeFaulty, "True") {
        for (name, why) in shown.iter().filter_map(|it| Some((&it.name, agents.volume_problem(&it.name)?))) {
            add(name, why.to_owned(), true);
        }
    }
    let older_pods =
        pods.iter().filter(|pod| !pod.metadata.creation_timestamp.as_ref().is_some_and(is_recent));
    for (pod, why) in older_pods.filter_map(|pod| Some((pod, members::why_pending(pod)?))) {
        add(&pod.name_any(), why, false);
    }
    let warnings = super::member_warnings::find(cluster, agents, &found);
    found.extend(warnings);
    if let Some(error) = &agents.forbidden {
        let message = format!("lag and volumes are unknown, because {error}");
        found.push(Finding { subject: "Rights".to_owned(), message, needs_attention: false });
    }
    found.sort_by_key(|finding| !finding.needs_attention);
    found
}

/// Every pod is pending at first, and every edit waits for the operator, so a short wait needs no advice.
fn is_recent(time: &Time) -> bool {
    Timestamp::now().duration_since(time.0) < SignedDuration::from_secs(30)
}

fn is_just_edited(cluster: &PostgresCluster) -> bool {
    let edits = cluster.managed_fields().iter().filter(|it| it.subresource.as_deref() != Some("status"));
    edits.filter_map(|it| it.time.as_ref()).any(is_recent)
}

fn of_conditions(cluster: &PostgresCluster) -> Vec<Finding> {
    let conditions = cluster.status.iter().flat_map(|it| &it.operator.conditions);
    let obstacles = super::import::current(cluster).map(api::ImportStatus::join_obstacles);
    let Some(obstacles) = obstacles.filter(|it| !it.is_empty()) else {
        return conditions.filter_map(of_condition).collect();
    };
    // The obstacles have a list of their own, and `Degraded` only repeats the members' problems from `Ready`.
    let found = conditions.filter(|it| it.type_ != Kind::Degraded).filter_map(of_condition);
    found.map(|it| Finding { message: it.message.replace(&obstacles, "see its obstacles"), ..it }).collect()
}

fn of_condition(condition: &Condition) -> Option<Finding> {
    // These two repeat another condition.
    if condition.type_ == Kind::Reconciling || condition.type_ == Kind::Stalled {
        return None;
    }
    Level::of(condition).map(|level| Finding {
        subject: format!("{}={}", condition.type_, condition.status),
        message: condition.message.clone(),
        needs_attention: level == Level::Attention,
    })
}

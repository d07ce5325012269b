//! Selects the warnings in the agents' pages that no other line of `status` shows.

use std::collections::{BTreeMap, BTreeSet};

use api::PostgresCluster;
use api::agent_status::AgentStatus;
use api::health::{Escalation, Level, Reason};
use serde_json::Value;

use super::findings::Finding;
use crate::agent::Agents;
use crate::members;

/// A warning that several members have becomes one finding. `shown` are the other findings.
pub(super) fn find(cluster: &PostgresCluster, agents: &Agents, shown: &[Finding]) -> Vec<Finding> {
    let mut all = BTreeMap::<_, BTreeSet<&str>>::new();
    for (member, report) in &agents.reports {
        for (name, message) in warnings(&report.status) {
            let is_shown = match reason_of(name).escalation() {
                Escalation::None => false,
                Escalation::Problem(_) => is_problem_shown(cluster, member, &report.status, shown),
                Escalation::Condition(kind) => members::has_status(cluster, kind, "True"),
            };
            if !is_shown {
                all.entry((name, message)).or_default().insert(member.as_str());
            }
        }
    }
    all.into_iter()
        .map(|((name, message), members)| {
            let reason = reason_of(name);
            Finding {
                subject: if reason == Reason::MonitoringQueryFailed { "Monitoring" } else { name }.to_owned(),
                message: format!("{message} (on {})", Vec::from_iter(members).join(", ")),
                needs_attention: reason.level() == Level::Attention,
            }
        })
        .collect()
}

/// The reason's name and the message of each warning. An agent of release 0.2.0 has only `failedQueries`.
fn warnings(page: &AgentStatus) -> impl Iterator<Item = (&str, &str)> {
    let queries = page.findings.get("failedQueries").and_then(Value::as_array).into_iter().flatten();
    let queries = queries.filter_map(Value::as_str).map(|why| (Reason::MonitoringQueryFailed.as_str(), why));
    page.warnings.iter().map(|it| (it.reason.as_str(), it.message.as_str())).chain(queries)
}

fn reason_of(name: &str) -> Reason {
    name.parse().unwrap_or(Reason::Unknown)
}

/// `Degraded` does not always quote the problems of all members, and it follows them with a delay.
fn is_problem_shown(cluster: &PostgresCluster, member: &str, page: &AgentStatus, shown: &[Finding]) -> bool {
    let stored = cluster.status.iter().flat_map(|it| &it.leader.members).find(|it| it.name == member);
    let mut problems = stored.and_then(|it| it.problem.as_deref()).into_iter().chain(page.problem.as_deref());
    problems.any(|problem| shown.iter().any(|finding| finding.message.contains(problem)))
}

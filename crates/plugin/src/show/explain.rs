//! `explain`: what each member does and why, what an election lacks, and what the loss of a member would mean.

mod losses;
mod reasons;
mod upgrade;
mod waits;

use anyhow::Result;
use api::health::Kind;
use api::{PoolRole, PostgresCluster};
use console::style;
use ha::{Postgres, Record};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde::Serialize;

use self::losses::{Loss, Situation, Voter};
use super::evidence::{Absence, Evidence, LeaderState};
use crate::agent::{AgentReport, Agents};
use crate::cli::{self, Format};
use crate::connection::Connection;
use crate::members;
use crate::outcome::Outcome;
use crate::terminal::{self, plain};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Explanation {
    /// The member that accepts writes.
    leader: Option<String>,
    /// Null if the answers do not show it.
    accepts_writes: Option<bool>,
    #[serde(skip)]
    outcome: Outcome,
    summary: String,
    /// What the loss of a node with several members would mean. Only while there is a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<String>,
    /// What the loss of a zone would mean. Only while there is a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    zones: Option<String>,
    members: Vec<MemberExplanation>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberExplanation {
    name: String,
    now: String,
    /// The reasons of the agent's last decision.
    reasons: Vec<ha::Reason>,
    /// Only while there is a leader, and enough is known about the others.
    if_lost: Option<Loss>,
}

pub(crate) async fn print(connection: &Connection, arguments: &cli::Show) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.cluster).await?;
    let pods = cluster.pods().await?;
    let mut agents = Agents::ask(&cluster.api(), &pods).await;
    if let Some(error) = agents.forbidden.take() {
        return Err(error.into());
    }
    let record = cluster.record().await?;
    let explanation = explain(&cluster.object, record.as_ref(), &pods, &agents);
    match arguments.output {
        Format::Json | Format::Yaml => terminal::print_data(arguments.output, &explanation)?,
        Format::Text => terminal::print(&text(&explanation))?,
    }
    Ok(explanation.outcome)
}

fn explain(cluster: &PostgresCluster, record: Option<&Record>, pods: &[Pod], agents: &Agents) -> Explanation {
    let situation = record.and_then(|record| situation(cluster, record, agents));
    let evidence = Evidence { pods, agents };
    let state = situation.as_ref().map(|it| evidence.leader_state(&it.leader.name.0));
    let leader =
        situation.as_ref().filter(|_| state == Some(LeaderState::Serving)).map(|it| it.leader.name.0.clone());
    let commits_wait = leader.as_ref().is_some_and(|it| agents.reports_waiting_commits(it));
    let mut unknown = members::names(cluster);
    unknown.retain(|name| {
        agents.view(name).is_none()
            && !members::pool_role(cluster, name).is_some_and(PoolRole::is_passive)
            && evidence.absence_of_agent(name) == Absence::Unknown
    });
    let is_standby_site = record.is_some_and(Record::is_standby_site);
    let mut summary = match &situation {
        _ if cluster.spec.instances == 0 && leader.is_none() => "The cluster is stopped, so nobody is elected.".to_owned(),
        Some(situation) => record
            .and_then(|record| upgrade::describe_pause(cluster, record, evidence))
            .or_else(|| {
                waits::describe(agents, &cluster.namespace().unwrap_or_default())
                    .filter(|_| evidence.serving_member().is_none())
            })
            .unwrap_or_else(|| summarise(situation, evidence, &unknown)),
        None if is_standby_site => "This is the standby site, so nobody is elected; see docs/standby-sites.md.".to_owned(),
        None if record.is_some() => "The cluster has had no leader yet; the first primary is being made.".to_owned(),
        None => "The cluster's Lease is missing or unreadable, so nobody can be elected; see docs/failover.md#a-lost-record.".to_owned(),
    };
    if let Some(ready) = cluster.condition(Kind::Ready).filter(|it| it.status != "True")
        && leader.is_some()
        && !commits_wait
    {
        summary = format!("{summary} But the operator reports: {}.", ready.message);
    }
    let faulty: Vec<&str> =
        agents.reports.keys().map(String::as_str).filter(|it| agents.volume_problem(it).is_some()).collect();
    if !faulty.is_empty() {
        summary = format!(
            "{summary} An election may be unable to use the faulty volume of {}.",
            faulty.join(" and ")
        );
    }
    let (accepts_writes, outcome) = match state {
        _ if is_standby_site && members::has_status(cluster, Kind::StandbySiteCurrent, "True") => {
            (Some(false), Outcome::Success)
        }
        _ if commits_wait || is_standby_site => (Some(false), Outcome::NeedsAttention),
        _ if leader.as_deref().is_some_and(|it| faulty.contains(&it)) => (None, Outcome::NeedsAttention),
        // A leader that lets clients in may still lack its route, or standbys for its commits.
        Some(LeaderState::Serving) if members::has_status(cluster, Kind::Ready, "True") => {
            (Some(true), Outcome::Success)
        }
        Some(LeaderState::NotServing) => (Some(false), Outcome::NeedsAttention),
        Some(LeaderState::Serving | LeaderState::Missed) | None => (None, Outcome::NeedsAttention),
        Some(LeaderState::Followed | LeaderState::Unknown) => (None, Outcome::Unknown),
    };
    let member = |name: String| MemberExplanation {
        now: match agents.reports.get(&name) {
            Some(report) => describe(report),
            None => {
                pods.iter().find(|pod| pod.name_any() == name).map_or("it has no pod".to_owned(), |pod| {
                    members::why_pending(pod)
                        .unwrap_or_else(|| "this plugin cannot reach its agent".to_owned())
                })
            }
        },
        reasons: agents.reports.get(&name).map_or_default(|it| it.reasons.clone()),
        if_lost: situation
            .as_ref()
            .filter(|_| leader.is_some() && !commits_wait && unknown.is_empty() && faulty.is_empty())
            .map(|situation| {
                if members::pool_role(cluster, &name).is_some_and(PoolRole::is_passive) {
                    Loss::of_passive_member()
                } else {
                    situation.loss_of(&name)
                }
            }),
        name,
    };
    let [nodes, zones] = [Kind::NodeShared, Kind::SurvivesZoneLoss]
        .map(|type_| leader.as_ref().and(cluster.condition(type_)).map(|it| it.message.clone()));
    Explanation {
        members: members::names(cluster).into_iter().map(member).collect(),
        summary,
        nodes,
        zones,
        leader,
        accepts_writes,
        outcome,
    }
}

/// `unknown` names the members that may run, but have not reported their state.
fn summarise(situation: &Situation, evidence: Evidence<'_>, unknown: &[String]) -> String {
    let leader = &situation.leader.name;
    let election = |at_most: Absence| situation.describe_election(|it| evidence.absence(it).min(at_most));
    match evidence.leader_state(&leader.0) {
        LeaderState::Serving if evidence.agents.reports_waiting_commits(&leader.0) => format!(
            "{leader} leads, but commits wait, because too few standbys acknowledge WAL. `kubectl matriarch status` shows which; see docs/reference/waiting-commits.md."
        ),
        LeaderState::Serving if unknown.is_empty() => situation.describe_commits(),
        LeaderState::Serving => format!(
            "{leader} leads, so no election is needed. What the loss of a member would mean is unknown without the state of {}; try again.",
            unknown.join(", ")
        ),
        LeaderState::Followed => format!(
            "This plugin cannot get the state of {leader}, but a standby still streams from it. Try again, or try a write."
        ),
        LeaderState::Unknown if evidence.agents.reports.is_empty() => format!(
            "This plugin cannot reach the agents, so it is unknown whether {leader} accepts writes. The way through the API server may be slow or blocked. Try again, or try a write."
        ),
        LeaderState::Unknown => {
            format!("The answers do not show whether {leader} accepts writes. Try again, or try a write.")
        }
        LeaderState::Missed => format!(
            "A standby misses {leader}, but Kubernetes still calls that pod ready, so it may accept writes. {}",
            election(Absence::Unheard)
        ),
        LeaderState::NotServing => format!("No member accepts writes. {}", election(Absence::Confirmed)),
    }
}

fn situation(cluster: &PostgresCluster, record: &Record, agents: &Agents) -> Option<Situation> {
    let leader = record.leader.as_ref()?.member();
    let views = agents.reports.values().filter_map(|report| report.view.as_ref());
    let voters = views.filter(|view| !view.role.is_passive()).filter_map(|view| {
        let is_streaming = match &view.postgres {
            Postgres::Standby(standby) => {
                standby.streaming && agents.stream_fault(&leader.name.0, &view.member.name.0).is_none()
            }
            Postgres::Primary(_) | Postgres::Stopped(_) | Postgres::Starting => false,
            Postgres::Absent | Postgres::Busy { .. } | Postgres::Unknown { .. } => return None,
        };
        Some(Voter {
            id: view.member.clone(),
            is_streaming,
            may_lead: view.settings.electable.contains(&view.member.name) && !view.terminating,
        })
    });
    Some(Situation {
        voters: voters.collect(),
        leader,
        electorates: record.electorates.clone(),
        durability: cluster.spec.durability.clone(),
        shrink_after: cluster.spec.failover.shrink_after,
    })
}

fn describe(report: &AgentReport) -> String {
    let mut sentences: Vec<String> = report.reasons.iter().filter_map(reasons::sentence).collect();
    sentences.extend(report.status.problem.iter().chain(&report.status.progress).cloned());
    if sentences.is_empty() {
        let other = if report.status.ready.is_some() {
            "it is ready"
        } else {
            "its answer is unreadable; upgrade the plugin"
        };
        sentences.push(report.status.not_ready_because.as_deref().unwrap_or(other).to_owned());
    }
    sentences.dedup();
    sentences.join("; ")
}

fn text(explanation: &Explanation) -> String {
    let mut lines = vec![plain(&explanation.summary)];
    lines.extend(explanation.nodes.iter().map(|nodes| format!("Nodes: {}.", plain(nodes))));
    lines.extend(explanation.zones.iter().map(|zones| format!("Zones: {}.", plain(zones))));
    for member in &explanation.members {
        lines.push(format!("\n{}: {}", style(plain(&member.name)).bold(), plain(&member.now)));
        if let Some(loss) = &member.if_lost {
            let title = style("If it were lost now:");
            lines.push(format!(
                "  {} {}",
                if loss.writes_go_on { title } else { title.red() },
                plain(&loss.message)
            ));
        }
    }
    lines.join("\n")
}

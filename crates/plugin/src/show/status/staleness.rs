//! Compares the cluster's status with the members. The phase and the conditions stay as they were while the
//! operator is away.

use api::PostgresCluster;
use api::health::{Kind, Reason};

use super::Member;
use crate::members;
use crate::rights::CallError;
use crate::show::evidence::{Evidence, LeaderState};

pub(super) fn find_contradiction(
    cluster: &PostgresCluster,
    shown: &[Member],
    evidence: Evidence<'_>,
) -> Option<String> {
    let (status, ready) = (cluster.status.as_ref()?, cluster.condition(Kind::Ready)?);
    let serving = evidence.serving_member();
    if ready.status != "True" {
        let serving = serving.filter(|_| ready.reason == Reason::NoMaster)?;
        return Some(format!("it says that nobody leads, but {serving} does"));
    }
    if let Some(named) = &status.leader.master {
        let fact = match (evidence.leader_state(named), serving) {
            (LeaderState::NotServing, _) => Some("that member does not serve".to_owned()),
            (LeaderState::Serving, _) if evidence.agents.reports_waiting_commits(named) => {
                Some("its commits wait for standbys".to_owned())
            }
            (LeaderState::Missed, _) => Some("a standby misses the leader".to_owned()),
            (LeaderState::Unknown, Some(other)) => Some(format!("{other} leads")),
            _ => None,
        };
        if let Some(fact) = fact {
            return Some(format!("it says that {named} accepts writes, but {fact}"));
        }
    }
    if !matches!(status.operator.phase, Some(api::Phase::Healthy | api::Phase::Standby)) {
        return None;
    }
    let fact = match shown.iter().find(|it| it.ready == Some(false)) {
        Some(member) => format!("{} is not ready", member.name),
        None if !cluster.is_standby_site() && members::leader(cluster, evidence.pods).is_none() => {
            "the pods' labels do not confirm its leader".to_owned()
        }
        None => return None,
    };
    Some(format!("it says that all is well, but {fact}"))
}

pub(super) fn note_api_outage(error: anyhow::Error) -> anyhow::Error {
    if error.downcast_ref::<CallError>().is_none_or(CallError::is_definite) {
        return error;
    }
    anyhow::anyhow!(
        "{error:#}; if the API server is down, any status that you see elsewhere is stale; a leader goes on without it, so try a write"
    )
}

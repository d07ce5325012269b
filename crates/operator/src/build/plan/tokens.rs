//! Decides which pod is replaced next because the API server refuses its token.
//!
//! A leader without a token can neither switch over nor change the electorate. So pods are deleted without that
//! preparation, one at a time.

use std::time::Duration;

use super::{
    actions::{PodDeletion, Progress},
    disruption::Disruption,
};
use crate::dereference::{
    facts::{ClusterFacts, MemberFacts},
    leadership::Leadership,
    pool_facts::PoolFacts,
};

/// A member that is unready for less time may only have missed a probe.
const DOWN_AFTER: Duration = Duration::from_secs(10);
/// While nobody accepts writes, a new pod may need the other members before it can become ready.
const START_PATIENCE: Duration = Duration::from_secs(20);

/// The next step for the members that can lead.
pub(super) fn propose(facts: &ClusterFacts) -> Option<Disruption> {
    let is_serving = match facts.leadership {
        Leadership::Led { writable, .. } => writable,
        Leadership::StandbySite => true,
        Leadership::Unknown | Leadership::Uninitialised | Leadership::Leaderless => return None,
    };
    let due = || facts.members.iter().rev().filter(|(pod, member)| is_due(facts, pod, member));
    if let Some((pod, member)) = due().find(|(_, it)| !it.ready && it.unready_for >= DOWN_AFTER) {
        return Some(replace(pod, member));
    }
    let wanted = facts.wanted_electable();
    if wanted.len() == 1 && facts.members.len() == 1 {
        return None;
    }
    // An asynchronous leader would lose its lease while a standby is away, and with it the latest commits. It
    // goes first, because a clean stop hands all of its WAL to the standbys.
    let goes_last = |pod: &str| facts.leadership.is_leader(pod) != facts.is_async;
    let (pod, member) = due().min_by_key(|(pod, _)| goes_last(pod))?;
    // The leader could still drop the first standby from the electorate, but not take it back. Commits would then
    // wait while the next one is replaced.
    if facts.tokens.may_still_work && wanted.len() > 2 {
        return Some(wait(pod, "in a few seconds"));
    }
    let is_awaited = |other: &&String| match facts.members.get(*other) {
        Some(it) if it.terminating => is_serving || it.terminating_for < START_PATIENCE,
        Some(it) => !it.ready && (is_serving || it.age < START_PATIENCE || is_due(facts, other, it)),
        None => true,
    };
    Some(match wanted.iter().find(is_awaited) {
        Some(other) => wait(pod, &format!("once {} is ready", facts.describe(other))),
        None => replace(pod, member),
    })
}

/// The next step for a pool of passive members, which need the token to find a new leader.
pub(super) fn propose_in_pool(facts: &ClusterFacts, pool: &PoolFacts) -> Option<Disruption> {
    let wanted = pool.wanted_pods();
    let members = wanted.iter().rev().filter_map(|pod| facts.passive.get_key_value(pod));
    let due = members.filter(|(pod, member)| is_due(facts, pod, member) && !member.is_held);
    let (pod, member) = due.min_by_key(|(_, member)| member.ready)?;
    let is_away = |other: &&String| facts.passive.get(*other).is_none_or(|it| !it.ready || it.terminating);
    Some(match wanted.iter().find(is_away).filter(|_| member.ready) {
        Some(other) => wait(pod, &format!("once {} is ready", facts.describe(other))),
        None => replace(pod, member),
    })
}

fn is_due(facts: &ClusterFacts, pod: &str, member: &MemberFacts) -> bool {
    facts.tokens.pods.contains(pod)
        && !facts.tokens.is_account_missing
        && !member.terminating
        && (member.ready || !member.recovering)
}

fn replace(pod: &str, member: &MemberFacts) -> Disruption {
    let why = "its token belongs to a ServiceAccount that was deleted".to_owned();
    Disruption::RenewToken(PodDeletion { pod: pod.to_owned(), uid: member.uid.clone(), why })
}

fn wait(pod: &str, until: &str) -> Disruption {
    Disruption::Wait(Progress::Rolling(format!(
        "{pod} has the token of a deleted ServiceAccount, and is replaced {until}"
    )))
}

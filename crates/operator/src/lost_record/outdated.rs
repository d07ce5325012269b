//! Finds a record that is older than a member's copy, as after a restore of etcd (decision 106).
//!
//! Members refuse such a record. Deleting its Lease turns it into a lost record, which is then rebuilt.

use api::{health::Reason, names};
use futures::future::join_all;
use ha::{Kept, MemberName, Record};
use kube::ResourceExt as _;
use kubernetes::{
    Calls,
    delete::{Deleted, Deletion},
    record::{RecordRead, RecordStore},
};
use wire::{AskError, Question};

use super::{NoCopyReason, addresses, ask_member, build_member_client};
use crate::dereference::ObservedCluster;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordCheck {
    /// No member that can be asked knows a newer record.
    Passed,
    /// A member that may know a newer record was too slow. No watch event says when it can answer.
    Incomplete,
    /// The Lease has changed since it was observed.
    Changed,
    /// The record was outdated, for this reason, and its Lease is deleted.
    Deleted(String),
    /// The record is outdated, and its Lease stays. The text says why, and what to do.
    Outdated(String),
}

pub async fn check_against_members(calls: &Calls, observed: &ObservedCluster) -> RecordCheck {
    let Some(record) = observed.objects.known_record() else { return RecordCheck::Passed };
    let replies = ask_unless_confirmed(observed, record).await;
    let is_incomplete = replies
        .iter()
        .any(|it| matches!(it, Err(NoCopyReason::NoCopy | NoCopyReason::Unanswered(AskError::Timeout))));
    let answers: Vec<Kept> = replies.into_iter().flatten().collect();
    match delete_if_outdated(calls, observed, &answers).await {
        RecordCheck::Passed if is_incomplete => RecordCheck::Incomplete,
        check => check,
    }
}

async fn ask_unless_confirmed(
    observed: &ObservedCluster,
    record: &Record,
) -> Vec<Result<Kept, NoCopyReason>> {
    let ObservedCluster { cluster, objects, facts, .. } = observed;
    // During the pause of a major upgrade, clients wait for this reconciliation, and it removes nothing.
    if facts.upgrade.as_ref().is_some_and(|it| it.holds_changes) {
        return Vec::new();
    }
    let Ok(client) = build_member_client(objects.certificates.peer.as_ref()) else { return Vec::new() };
    let (addresses, namespace) = (addresses(cluster, objects), cluster.namespace().unwrap_or_default());
    let ask = |name, address| {
        ask_member(&client, &facts.cluster, &namespace, name, address, Question::NewestRecord)
    };
    // A former leader that has missed its failover confirms its own old record. But it does not serve, or
    // its standbys do not.
    let is_whole =
        facts.leadership.accepts_writes() && facts.in_any_electorate.iter().all(|pod| facts.is_ready(pod));
    let was_outdated = cluster
        .status
        .iter()
        .flat_map(|it| &it.operator.conditions)
        .any(|it| it.reason == Reason::RecordOutdated);
    if let Some(leader) = record.leader.as_ref().filter(|_| is_whole && !was_outdated)
        && let Some(address) = addresses.get(&leader.name)
        && ask(&leader.name, *address).await.is_ok_and(|kept| kept.confirm(record).is_ok())
    {
        return Vec::new();
    }
    let mut questions = Vec::new();
    for (name, address) in &addresses {
        questions.push(ask(name, *address));
    }
    join_all(questions).await
}

/// Reads the Lease after the members have answered. Otherwise an ordinary write would look like a restore.
pub async fn delete_if_outdated(calls: &Calls, observed: &ObservedCluster, answers: &[Kept]) -> RecordCheck {
    if observed.objects.known_record().is_none_or(|record| newer_copies(record, answers).is_empty()) {
        return RecordCheck::Passed;
    }
    let cluster = &observed.cluster;
    let (namespace, lease) = (cluster.namespace().unwrap_or_default(), names::lease(&cluster.name_any()));
    let RecordRead::Known(now) = RecordStore::new(calls.clone(), &namespace, &lease).read().await else {
        return RecordCheck::Changed;
    };
    let newer = newer_copies(now.record(), answers);
    if newer.is_empty() {
        return RecordCheck::Changed;
    }
    let version = |record: &Record| format!("write {} of epoch {}", record.generation, record.epoch);
    let known: Vec<_> = newer.iter().map(|(name, copy)| format!("{name} knows {}", version(copy))).collect();
    let finding =
        format!("the record (Lease) is outdated: it is {}, and {}", version(now.record()), known.join(", "));
    let command = format!("run `kubectl delete lease {lease} -n {namespace}`");
    let remedy = if !newer.iter().any(|(_, copy)| copy.lease_uid.as_deref() == Some(now.lease_uid())) {
        format!(
            "the operator keeps a Lease that somebody may have created on purpose; {command} to have the newest record rebuilt, or delete the claims and pods of these members to give up their data"
        )
    } else if cluster.spec.paused {
        "unset spec.paused, and the operator rebuilds it".to_owned()
    } else {
        match calls.delete(now.lease(), Deletion::UNCHANGED).await {
            Ok(Deleted::Accepted) if now.lease().finalizers().is_empty() => {
                return RecordCheck::Deleted(finding);
            }
            Ok(Deleted::Accepted) => {
                "remove the finalizers of the Lease, and the operator rebuilds it".to_owned()
            }
            Ok(Deleted::Missing | Deleted::Changed) => return RecordCheck::Changed,
            Err(error) => format!("the operator cannot delete it ({}); {command}", error.message()),
        }
    };
    RecordCheck::Outdated(format!("{finding}; {remedy}; see docs/reference/etcd-restore.md"))
}

fn newer_copies<'a>(record: &Record, answers: &'a [Kept]) -> Vec<(&'a MemberName, &'a Record)> {
    let copies = answers.iter().filter_map(|kept| Some((&kept.member.name, kept.record.as_ref()?)));
    copies.filter(|(_, copy)| copy.cluster_uid == record.cluster_uid && record.is_older_than(copy)).collect()
}

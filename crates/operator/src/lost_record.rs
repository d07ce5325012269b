//! Restores a record (leader, epoch and electorates) whose Lease was deleted while the cluster has data (§2).
//!
//! Each member keeps a copy of the record. The operator first creates an empty placeholder Lease. Then it
//! asks all members for their copies and picks the newest, by the rule in [`ha::lost_record`]. It writes that
//! copy only if the placeholder is unchanged, so it never overwrites a record that appeared meanwhile. It
//! restores nothing unless the Lease is known to be gone and every required member answers.
//!
//! Tested in `tests/reconciliation/lost_record.rs`, and against an API server by `tests/operator` and the
//! end-to-end fault `record-deleted`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use api::{PoolRole, PostgresCluster, names};
use futures::future::join_all;
use ha::{Epoch, Kept, MemberName, NotRebuilt, Record};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt as _;
use kubernetes::pods::PodFacts;
use kubernetes::record::{Created, RecordRead, RecordStore};
use kubernetes::{CallError, Calls};
use wire::{AskError, MemberClient, Question};

use crate::{
    build::{metadata, secrets::text},
    dereference::{claims::pod_of, objects::ObservedObjects, pool_id::PoolId},
    ownership::is_owned_by,
};

mod copies;
pub mod outdated;

/// How long the operator waits before it asks all members again.
pub const RETRY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inquiry {
    /// The members that have a volume and were not removed by a scale-down. Each of them must answer. Setting
    /// `spec.instances` to 0 only stops the cluster, so in that case every member with a volume is listed.
    pub members: BTreeSet<MemberName>,
    /// Former members whose volumes still exist, and passive members. [`ha::lost_record`] decides whether they
    /// must answer.
    pub former: BTreeSet<MemberName>,
    /// Those of `former` that the spec no longer has. No pod comes for them, so waiting does not help.
    pub removed: BTreeSet<MemberName>,
    /// Addresses of the running members.
    pub addresses: BTreeMap<MemberName, IpAddr>,
    /// The UID that identifies the cluster's data.
    pub identity: String,
}

/// Why a member did not send its copy of the record. Each error text is printed after the member's name.
#[derive(Debug, thiserror::Error)]
pub enum NoCopyReason {
    #[error("has no running pod")]
    NoPod,
    #[error(transparent)]
    Unanswered(#[from] AskError),
    /// The member has not seen that the record is gone, or it still has a swap in flight.
    #[error("does not say that the record is gone")]
    NoCopy,
    #[error("has an address at which another member answers")]
    OtherMember,
}

pub type Replies = BTreeMap<MemberName, Result<Kept, NoCopyReason>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Restoration {
    NotLost,
    Restored {
        epoch: Epoch,
        /// The record's write counter.
        generation: u64,
        /// How many members were to be asked, including those that did not answer.
        members: usize,
    },
    /// A Lease exists now: either the operator's empty placeholder, or a Lease that another writer created.
    RecordAppeared,
    /// The record stays lost for now.
    Failed {
        why: String,
    },
}

/// Finds the members to ask for their copies of the record. Returns `None` if the record may still exist, or
/// if the cluster is new or being deleted.
pub fn inquiry(cluster: &PostgresCluster, observed: &ObservedObjects) -> Option<Inquiry> {
    let gone = matches!(observed.record, RecordRead::Missing | RecordRead::Awaited(_));
    let leaving = cluster.metadata.deletion_timestamp.is_some();
    if !gone || leaving || observed.is_new_cluster() {
        return None;
    }
    let name = cluster.name_any();
    // Volume claims are matched by name, not by owner. Matching another cluster's leftover claim is safe,
    // because that only adds a member that must answer.
    let member = |pod: &str| PoolId::of_pod(&name, pod).map(|_| MemberName(pod.to_owned()));
    let identity = observed.data_identity().or_else(|| cluster.uid()).unwrap_or_default();
    let volumes: Vec<MemberName> = observed.claims.iter().filter_map(pod_of).filter_map(member).collect();
    let removed = volumes.iter().filter(|it| !is_in_spec(cluster, it, |_| true)).cloned().collect();
    let (members, former) =
        volumes.into_iter().partition(|it| is_in_spec(cluster, it, |role| *role == PoolRole::Spare));
    Some(Inquiry { members, former, removed, addresses: addresses(cluster, observed), identity })
}

/// Whether the spec has this member in the default pool, or in a pool whose role `counts`.
fn is_in_spec(cluster: &PostgresCluster, member: &MemberName, counts: fn(&PoolRole) -> bool) -> bool {
    let name = cluster.name_any();
    let pools = cluster.spec.pools.iter().filter(|pool| counts(&pool.role));
    let mut sets: Vec<_> = pools.map(|pool| (names::pool(&name, &pool.name), pool.instances)).collect();
    sets.push((names::stateful_set(&name), cluster.spec.instances));
    sets.iter().any(|(set, instances)| {
        let wanted = |ordinal| cluster.spec.instances == 0 || i64::from(ordinal) < i64::from(*instances);
        names::ordinal(set, &member.0).is_some_and(wanted)
    })
}

fn addresses(cluster: &PostgresCluster, observed: &ObservedObjects) -> BTreeMap<MemberName, IpAddr> {
    let running = observed.pods.iter().filter(|pod| is_ours(cluster, observed, pod)).filter_map(PodFacts::of);
    let address = |pod: PodFacts| {
        let address = pod.addresses.first().filter(|_| !pod.finished).copied();
        address.map(|address| (MemberName(pod.name), address))
    };
    running.filter_map(address).collect()
}

/// Whether a pod belongs to this cluster. Compares owner UIDs, since a cluster's name can be reused.
fn is_ours(cluster: &PostgresCluster, observed: &ObservedObjects, pod: &Pod) -> bool {
    let pool = PoolId::of_pod(&cluster.name_any(), &pod.name_any());
    let Some(set) = pool.and_then(|pool| observed.stateful_set_of(&pool)) else { return false };
    is_owned_by(set, cluster.metadata.uid.as_deref()) && is_owned_by(pod, set.metadata.uid.as_deref())
}

/// Chooses the newest of the members' copies. The error is a message for the cluster's status.
pub fn choose_record(inquiry: &Inquiry, replies: &Replies) -> Result<Record, String> {
    let answers =
        replies.iter().filter_map(|(name, reply)| Some((name.clone(), reply.as_ref().ok()?.clone())));
    let answers: BTreeMap<MemberName, Kept> = answers.collect();
    match ha::lost_record::rebuilt(&inquiry.members, &inquiry.former, &answers) {
        Ok(record) if record.cluster_uid != inquiry.identity => {
            Err("the members' copies are the record of another cluster".to_owned())
        }
        Ok(record) => Ok(record),
        Err(why) => Err(explain(&why, &inquiry.removed, replies)),
    }
}

fn explain(why: &NotRebuilt, removed: &BTreeSet<MemberName>, replies: &Replies) -> String {
    let NotRebuilt::Silent { members } = why else { return why.to_string() };
    let reason = |name: &MemberName| match replies.get(name) {
        Some(Err(NoCopyReason::NoPod)) | None if removed.contains(name) => {
            format!("{name} was removed from the cluster, but its volume may keep a newer record")
        }
        Some(Err(silence)) => format!("{name} {silence}"),
        Some(Ok(_)) | None => format!("{name} {}", NoCopyReason::NoPod),
    };
    let reasons: Vec<String> = members.iter().map(reason).collect();
    // While a current member is silent, its answer may still make those of the removed ones unnecessary.
    let needs_human = members.is_subset(removed);
    let advice = if needs_human { "; restore the record yourself from the other members" } else { "" };
    format!("{why} ({}){advice}", reasons.join(", "))
}

pub async fn restore_record(
    calls: &Calls,
    cluster: &PostgresCluster,
    observed: &ObservedObjects,
) -> Restoration {
    let Some(inquiry) = inquiry(cluster, observed) else { return Restoration::NotLost };
    if cluster.spec.paused {
        return Restoration::Failed {
            why: "spec.paused is set, so the operator does not put it back".to_owned(),
        };
    }
    if let Err(why) = Box::pin(copies::check_precautions(calls, cluster, observed)).await {
        return Restoration::Failed { why };
    }
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let store = RecordStore::new(calls.clone(), &namespace, names::lease(&name));
    let not_written = |error: &CallError| {
        let error_text = telemetry::report(error);
        tracing::warn!(namespace, cluster = name, error = error_text, "cannot restore the record");
        Restoration::Failed { why: format!("it could not be written: {}", error.message()) }
    };
    let RecordRead::Awaited(placeholder) = &observed.record else {
        let metadata = metadata::of_record(&name, &cluster.spec.common_metadata);
        return match store.create_placeholder(metadata).await {
            Ok(_) => Restoration::RecordAppeared,
            Err(error) => not_written(&error),
        };
    };
    let client = match build_member_client(observed.certificates.peer.as_ref()) {
        Ok(client) => client,
        Err(why) => return Restoration::Failed { why },
    };
    let replies = ask_members(&client, &inquiry, &name, &namespace).await;
    let record = match choose_record(&inquiry, &replies) {
        Ok(record) => record,
        Err(why) => {
            tracing::debug!(namespace, cluster = name, why, "the record is lost and cannot be restored yet");
            return Restoration::Failed { why };
        }
    };
    match store.restore_record(placeholder, &record).await {
        Ok(Created::Made(_)) => {
            let (epoch, generation, members) = (record.epoch, record.generation, replies.len());
            tracing::warn!(namespace, cluster = name, %epoch, generation, members, "restored the lost record");
            Restoration::Restored { epoch, generation, members }
        }
        Ok(Created::Existed(_)) => Restoration::RecordAppeared,
        Err(error) => not_written(&error),
    }
}

pub(crate) fn build_member_client(secret: Option<&Secret>) -> Result<MemberClient, String> {
    let part = |key| secret.and_then(|secret| text(secret, key));
    let (Some(bundle), Some(certificate), Some(key)) = (part("ca.crt"), part("tls.crt"), part("tls.key"))
    else {
        return Err("there is no certificate with which the operator could ask the members".to_owned());
    };
    MemberClient::new(&bundle, &certificate, &key).map_err(|error| telemetry::report(&error))
}

async fn ask_members(client: &MemberClient, inquiry: &Inquiry, cluster: &str, namespace: &str) -> Replies {
    let volumes = inquiry.members.iter().chain(&inquiry.former);
    let names: BTreeSet<&MemberName> = volumes.chain(inquiry.addresses.keys()).collect();
    let replies = names.into_iter().map(|name| async move {
        let reply = match inquiry.addresses.get(name) {
            Some(address) => ask_member(client, cluster, namespace, name, *address, Question::LostRecord).await,
            None => Err(NoCopyReason::NoPod),
        };
        if let Err(silence) = &reply {
            tracing::debug!(namespace, cluster, member = %name, why = telemetry::report(silence), "a member did not send its copy of the record");
        }
        (name.clone(), reply)
    });
    join_all(replies).await.into_iter().collect()
}

async fn ask_member(
    client: &MemberClient,
    cluster: &str,
    namespace: &str,
    name: &MemberName,
    address: IpAddr,
    question: Question,
) -> Result<Kept, NoCopyReason> {
    let host = names::member_host(cluster, namespace, &name.0);
    let at = SocketAddr::new(address, names::ports::PEER);
    let kept = client.ask(&host, at, question).await?.kept.ok_or(NoCopyReason::NoCopy)?;
    if kept.member.name == *name { Ok(kept) } else { Err(NoCopyReason::OtherMember) }
}

//! Decides whether a member's volume may be deleted in order to get a new one.
//!
//! The operator asks before it replaces a volume, and the plugin before each deletion of a restore in place. Each of
//! them proves by itself that the data has another copy.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::{
    PostgresCluster, ProblemCode,
    names::{self, labels},
};

/// Why a volume must stay.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeObjection {
    /// No other member and no repository has the diverged WAL of this member.
    #[error(
        "the volume of {0} holds diverged WAL, which would be lost; examine and discard it with kubectl matriarch diverged-wal {0}"
    )]
    DivergedWal(String),
    /// The member would not come back. The text says why, and what to do.
    #[error("{0}")]
    NoNewPod(String),
}

/// What the caller knows beyond the claim and its cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeletionFacts<'a> {
    /// Whether the member's pod is ready, so that its own report is current.
    pub is_member_ready: bool,
    /// Whether a user has given up the diverged WAL of this claim.
    pub is_wal_given_up: bool,
    /// Why a new pod could not start.
    pub pod_obstacle: Option<&'a str>,
}

/// Returns `None` if the claim may be deleted now.
pub fn find_objection(
    claim: &PersistentVolumeClaim,
    cluster: &PostgresCluster,
    facts: DeletionFacts<'_>,
) -> Option<VolumeObjection> {
    if !facts.is_wal_given_up && keeps_diverged_wal(claim, cluster, facts.is_member_ready) {
        return Some(VolumeObjection::DivergedWal(member_of(claim).unwrap_or_default().to_owned()));
    }
    facts.pod_obstacle.map(|why| VolumeObjection::NoNewPod(why.to_owned()))
}

/// The name of the member that a claim is for.
pub fn member_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata.name.as_deref()?.strip_prefix(&names::data_claim(""))
}

/// Whether the volume holds diverged WAL. The claim's note counts unless its member is ready and heard.
pub fn keeps_diverged_wal(claim: &PersistentVolumeClaim, cluster: &PostgresCluster, is_ready: bool) -> bool {
    let report = cluster.reported_members().iter().find(|it| Some(it.name.as_str()) == member_of(claim));
    let is_reported = report.is_some_and(|it| !it.diverged_wal.is_empty());
    // While nobody leads, a silent member's entry has no problem, but lacks what only that member can tell.
    let is_heard = report
        .is_some_and(|it| it.problem_code != Some(ProblemCode::NotHeard) && it.pending_restart.is_some());
    let is_noted = claim.annotations().contains_key(labels::DIVERGED_WAL);
    let is_bound = claim.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some());
    is_bound && (is_reported || (is_noted && !(is_ready && is_heard)))
}

//! The parts of a plan (the operator's next step): instructions for members, progress, and a pod to delete.

use std::collections::{BTreeMap, BTreeSet};

use api::settings::{ForcedPromotion, RequestedSwitchover};

/// Instructions that members get in their settings, in addition to the spec.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInstructions {
    /// The pod names of all members that exist or should exist.
    pub members: BTreeSet<String>,
    /// Members that must give up the leadership and leave the electorate, because they are about to stop.
    pub handover_away: BTreeSet<String>,
    /// Standbys that are being removed. They may not become the leader, and commits need not wait for them.
    pub unelectable: BTreeSet<String>,
    /// Members that restart PostgreSQL now.
    pub restart: BTreeSet<String>,
    /// Zones of the members' nodes, as far as they are known.
    pub zones: BTreeMap<String, String>,
    pub promote: Option<ForcedPromotion>,
    pub switchover: Option<RequestedSwitchover>,
}

/// Describes the operator's current work on the cluster, which the condition `Progressing` reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// The cluster matches its spec.
    #[default]
    Settled,
    Scaling(String),
    /// Pods are being replaced.
    Rolling(String),
    /// A member is cloned again on another node.
    Replacing(String),
    Restarting(String),
    /// A step of a major upgrade other than a roll-out.
    Upgrading(String),
}

/// The deletion of a pod. The UID is a precondition, so a newer pod of the same name is not deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodDeletion {
    pub pod: String,
    pub uid: String,
    /// Why the pod is deleted, as text for the Kubernetes Event.
    pub why: String,
}

/// A member whose pod or volume should be replaced but may not be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldMember {
    pub pod: String,
    pub why: String,
}

impl HeldMember {
    pub fn describe(&self) -> String {
        format!("{} is not replaced: {}", self.pod, self.why)
    }
}

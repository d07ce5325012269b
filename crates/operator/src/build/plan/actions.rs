//! What a plan consists of.

use std::collections::{BTreeMap, BTreeSet};

/// What members are asked to do, besides following the spec. It becomes part of their settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInstructions {
    /// Members that exist or should, by pod name.
    pub members: BTreeSet<String>,
    /// Members that must give up the leadership and leave the electorate, because they are about to stop.
    pub handover_away: BTreeSet<String>,
    /// Members that no longer count as standbys for `durability`, because they are being removed.
    pub unelectable: BTreeSet<String>,
    /// Members that restart PostgreSQL now.
    pub restart: BTreeSet<String>,
    /// Zones of the members' nodes, as far as they are known.
    pub zones: BTreeMap<String, String>,
}

/// What is going on, for the condition `Progressing`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// The cluster is as the spec says.
    #[default]
    Settled,
    /// Members are being added or removed.
    Scaling(String),
    /// Pods are being replaced.
    Rolling(String),
    /// A member is cloned anew on another node.
    Replacing(String),
    /// PostgreSQL is being restarted.
    Restarting(String),
}

/// The deletion of a pod. It fails if another pod has this name by then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodDeletion {
    pub pod: String,
    pub uid: String,
    /// The reason for the Event.
    pub why: String,
}

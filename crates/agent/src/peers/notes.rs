//! Notes that a member sends to its peers with each announcement.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Information about a member for users. Elections do not use it, so it is not in `ha::Announcement`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberNotes {
    /// WAL that the leader's history lacks, and that this member saved before a rewind or clone (§4 step 10).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diverged_wal: Vec<api::KeptWal>,
    /// Why the member cannot serve clients, or what else needs attention. It may have several parts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem_code: Option<api::ProblemCode>,
    /// The code for `parameters_refused`, which the announcement carries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters_refused_code: Option<api::RefusalCode>,
    /// How far the member has come in creating the first primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// The member has been unready for at least a minute, but its replay, rewind or clone makes progress.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovering: bool,
    /// The size of the member's volume, while the member needs a larger one and the volume can grow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outgrown: Option<i64>,
    /// With `outgrown`: the size of the backup that the member restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_bytes: Option<i64>,
    /// The bytes on the member's volume, while the operator asks for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<i64>,
    /// Whether the member's volume suits a major upgrade, while one is wanted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_volume: Option<postgres::upgrade::VolumeFitness>,
    /// The kind of the member's processor, such as `x86_64`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub architecture: Option<String>,
    /// A shadow only: whether it is held, and at which moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<api::ReplayStatus>,
    /// A shadow only: whether it receives the leader's WAL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fills_spool: bool,
    /// The sender has read that the partner site is about to switch over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub site_hurries: bool,
    /// The leader only: a message that names each Secret whose password does not work, the cause and the fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords_differ: Option<String>,
    /// The leader only: the last WAL segment that is archived in every backup repository (B3).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived: Option<String>,
    /// The leader only: gaps in the WAL archives, by repository. A gap is listed until a later backup exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_gaps: Option<BTreeMap<String, api::ArchiveGap>>,
    /// The leader only: the reported end of the restorable window, by repository.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub window_ends: BTreeMap<String, WindowEnd>,
}

/// An archived segment, and the time up to which it reaches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowEnd {
    pub segment: String,
    pub until: jiff::Timestamp,
}

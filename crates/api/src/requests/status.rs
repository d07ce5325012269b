//! The entries of `status.requests`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MAX_LENGTH;

const MAX_MESSAGE_LENGTH: usize = 2048;

/// What has become of one request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RequestStatus {
    /// The value of the annotation that this entry is about, cut after 512 characters.
    #[schemars(length(max = 512))]
    pub value: String,
    /// Whether the request waits, runs, has run, or was refused.
    pub state: RequestState,
    /// Why, in one word for programs.
    #[schemars(with = "String", length(max = 64))]
    pub reason: RequestReason,
    /// Why, and what to do.
    #[schemars(length(max = 2048))]
    pub message: String,
}

impl RequestStatus {
    /// An entry for the annotation's value `text`, cut to the lengths that the schema allows.
    pub fn new(text: &str, reason: RequestReason, message: &str) -> Self {
        Self {
            value: text.chars().take(MAX_LENGTH).collect(),
            state: reason.state(),
            reason,
            message: message.chars().take(MAX_MESSAGE_LENGTH).collect(),
        }
    }

    pub(super) fn is_about(&self, text: &str) -> bool {
        text.chars().take(MAX_LENGTH).eq(self.value.chars())
    }
}

/// How far a request has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RequestState {
    /// It runs as soon as the obstacle is gone.
    Waiting,
    /// It is being carried out.
    Running,
    /// It has run.
    Done,
    /// It does not run unless the user acts.
    Refused,
}

/// Why a request is in its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestReason {
    /// `spec.paused` is set.
    Paused,
    /// The operator refuses the spec or cannot write the cluster's objects, or a new pod could not start.
    Blocked,
    /// No member accepts writes, or the Lease cannot be read.
    NoLeader,
    /// There is no standby.
    SingleMember,
    /// A member that the request needs is missing, unready or not streaming.
    MemberNotReady,
    /// The successor has too much WAL left to receive or to replay.
    MemberLags,
    /// The successor lacks a logical slot.
    SlotNotReady,
    /// Members are being added or removed.
    Scaling,
    /// A major upgrade pauses the cluster.
    Upgrading,
    /// The member's copy of the data may still be needed.
    CopyNeeded,
    /// The request is being carried out.
    InProgress,
    /// The request has run.
    Completed,
    /// The annotation cannot be read.
    Unreadable,
    /// The cluster has no such member.
    UnknownMember,
    /// The member is the leader.
    IsLeader,
    /// The member may not become the leader.
    NotElectable,
    /// The member's volume hangs, fails or holds damaged data.
    VolumeFaulty,
    /// The request's epoch has ended.
    EpochOver,
    /// The request's epoch had not begun.
    EpochAhead,
    /// The annotation was already there when the PostgresCluster was created.
    CreatedWithCluster,
    /// The members' agent is too old to run the request safely.
    AgentTooOld,
    /// `spec.instances` is 0.
    Stopped,
    /// The member's PVC has another UID.
    OtherClaim,
    /// The cluster is too small to do without a copy of the data.
    TooFewMembers,
    /// The new pods did not come up, or Kubernetes refuses them.
    RolledBack,
    /// A member's data does not fit into the new volume, or a volume has to grow.
    TooLittleSpace,
    /// A volume that would be deleted holds saved diverged WAL.
    DivergedWal,
    /// The request is for another cluster, or for a site in the other role.
    OtherSite,
    /// The state of the partner site forbids it.
    PartnerState,
    /// The annotation has returned to an earlier value.
    Repeated,
    /// A reason of a newer operator.
    #[serde(other)]
    Unknown,
}

impl RequestReason {
    /// The state that goes with this reason.
    pub const fn state(self) -> RequestState {
        match self {
            Self::Paused
            | Self::Blocked
            | Self::NoLeader
            | Self::SingleMember
            | Self::MemberNotReady
            | Self::MemberLags
            | Self::SlotNotReady
            | Self::Scaling
            | Self::Upgrading
            | Self::CopyNeeded => RequestState::Waiting,
            Self::InProgress => RequestState::Running,
            Self::Completed => RequestState::Done,
            Self::Unreadable
            | Self::UnknownMember
            | Self::IsLeader
            | Self::NotElectable
            | Self::VolumeFaulty
            | Self::EpochOver
            | Self::EpochAhead
            | Self::CreatedWithCluster
            | Self::AgentTooOld
            | Self::Stopped
            | Self::OtherClaim
            | Self::TooFewMembers
            | Self::RolledBack
            | Self::TooLittleSpace
            | Self::DivergedWal
            | Self::OtherSite
            | Self::PartnerState
            | Self::Repeated
            | Self::Unknown => RequestState::Refused,
        }
    }
}

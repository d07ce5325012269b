//! Faults of the members' volumes, as the status shows them.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// What is wrong with a member's volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
pub enum VolumeFault {
    /// No write has ended for `failover.volumeTimeout`.
    Stalled,
    /// Writes fail with an I/O error, or the file system has become read-only.
    IoError,
    /// WAL that the member had flushed is unreadable or missing.
    WalDamaged,
    /// PostgreSQL has read a page with a wrong checksum.
    PagesDamaged,
    /// A fault of a newer agent.
    #[serde(other)]
    Unknown,
}

impl VolumeFault {
    /// The faults that this release detects.
    pub const KNOWN: [Self; 4] = [Self::Stalled, Self::IoError, Self::WalDamaged, Self::PagesDamaged];

    /// The name in the status and in metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The end of a sentence that begins with "the volume".
    pub const fn symptom(self) -> &'static str {
        match self {
            Self::Stalled => "completes no writes",
            Self::IoError => "fails with an I/O error",
            Self::WalDamaged => "holds damaged WAL",
            Self::PagesDamaged => "holds damaged pages",
            Self::Unknown => "is faulty",
        }
    }

    /// Whether a primary on such a volume cannot commit.
    pub const fn blocks_writes(self) -> bool {
        matches!(self, Self::Stalled | Self::IoError)
    }
}

/// The last fault that a member has reported.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FaultyVolume {
    /// Name of the pod.
    #[schemars(length(max = 63))]
    pub member: String,
    /// As in `members[].volumeFault`.
    #[schemars(with = "String", length(max = 64))]
    pub fault: VolumeFault,
    /// When the operator first saw this fault.
    pub since: Time,
}

/// The deletion of a pod, so that its volume is mounted again.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Remount {
    /// Name of the pod.
    #[schemars(length(max = 63))]
    pub member: String,
    /// UID of the pod.
    #[schemars(length(max = 64))]
    pub pod_uid: String,
    /// When the operator decided to delete it.
    pub at: Time,
}

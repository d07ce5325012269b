//! `spec.storage`: the members' volumes.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::{Size, size::cel_at_least};

/// The volume of each member.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.autoGrow) || !isQuantity(self.size) || !isQuantity(self.autoGrow.limit) || !quantity(self.autoGrow.limit).isLessThan(quantity(self.size))")
    .message("storage.autoGrow.limit: is the size that volumes may grow to; write at least storage.size"))]
pub struct Storage {
    /// Size of each volume. Volumes grow if the storage class allows volume expansion. A smaller size takes
    /// effect with `kubectl matriarch replace-volumes`. Until then, a new volume is as large as the largest one.
    #[x_kube(validation = Rule::new(cel_at_least("256Mi"))
        .message("storage.size: write a size of 256Mi or more, such as 10Gi"))]
    pub size: Size,

    /// Storage class of the volumes. When left out, the Kubernetes cluster's default storage class is used.
    /// A change applies to new volumes; `kubectl matriarch replace-volumes` replaces the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"))]
    pub storage_class: Option<String>,

    /// Expands the volumes by half whenever one is 80 % full. The storage class must allow volume expansion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_grow: Option<AutoGrow>,
}

/// How far volumes grow by themselves.
#[derive(KubeSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AutoGrow {
    /// The largest size that the operator asks for.
    #[x_kube(validation = Rule::new(cel_at_least("256Mi"))
        .message("storage.autoGrow.limit: write a size of 256Mi or more, such as 200Gi"))]
    pub limit: Size,
}

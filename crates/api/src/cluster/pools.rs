//! `spec.pools`: groups of members with a special task.

use std::collections::BTreeMap;
use std::str::FromStr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::{Resources, Scheduling, Storage};
use crate::{Duration, Scalar, duration::cel_between, parameters};

/// A group of members with a special task. It has its own StatefulSet, `<cluster>--<name>`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.role != 'delayed' || has(self.delay)")
        .message("pools.delay: a pool with role: delayed needs it; write for example delay: 1h"),
    validation = Rule::new("self.role == 'delayed' || !has(self.delay)")
        .message("pools.delay: only a pool with role: delayed stays behind; remove it"),
)]
pub struct Pool {
    /// Name of the pool, which becomes part of the names of its pods.
    #[schemars(length(max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z][a-z0-9]{0,9}$') && self != 'default'")
        .message("pools.name: write up to 10 lower-case letters and digits, beginning with a letter, such as reporting; default is the pool of spec.instances"))]
    pub name: String,

    /// The task of the members. It cannot be changed.
    pub role: PoolRole,

    /// Number of members. 0 stops the pool and keeps its volumes.
    #[serde(default = "default_instances")]
    #[schemars(range(min = 0, max = 8))]
    pub instances: i32,

    /// How far the members stay behind the primary. Required for the role `delayed`, and only allowed there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new(cel_between("1m", "168h"))
        .message("pools.delay: write a duration from 1m to 168h, such as 1h"))]
    pub delay: Option<Duration>,

    /// Parameters that replace or add to `spec.postgres.parameters`. Not allowed for spares, which can lead.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = parameters::MAX_PARAMETERS))]
    pub parameters: BTreeMap<String, Scalar>,

    /// Replaces `spec.resources` for these members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Replaces `spec.scheduling` for these members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduling: Option<Scheduling>,

    /// Replaces `spec.storage` for these members. The size must not be smaller. Without `storageClass` or
    /// `autoGrow`, the cluster's is used. A changed class applies only to new volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,
}

fn default_instances() -> i32 {
    1
}

/// The task of a pool's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum PoolRole {
    /// Serves long queries through its own Service. It never leads and never acknowledges a commit.
    Reporting,
    /// Acknowledges commits and can lead, but serves no reads.
    Spare,
    /// A delayed standby (shadow), which stays behind by `delay`. It never leads and never acknowledges a commit.
    Delayed,
}

impl PoolRole {
    /// Whether members of this role only receive WAL, and take no part in commits or elections.
    pub const fn is_passive(self) -> bool {
        !matches!(self, Self::Spare)
    }

    /// The role as it is written in the spec and in a pod's environment.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Reporting => "reporting",
            Self::Spare => "spare",
            Self::Delayed => "delayed",
        }
    }
}

/// A text that names no [`PoolRole`].
#[derive(Debug, thiserror::Error)]
#[error("the role of a pool is reporting, spare or delayed")]
pub struct UnknownPoolRole;

impl FromStr for PoolRole {
    type Err = UnknownPoolRole;

    fn from_str(text: &str) -> Result<Self, UnknownPoolRole> {
        let roles = [Self::Reporting, Self::Spare, Self::Delayed];
        roles.into_iter().find(|role| role.as_str() == text).ok_or(UnknownPoolRole)
    }
}

/// The state of a delayed standby's replay.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplayStatus {
    /// Whether the delayed standby has stopped following the primary, so that its data stays as it is.
    pub held: bool,
    /// The moment that the data of a held delayed standby shows. It is absent while the delayed standby still replays towards it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<MicroTime>,
}

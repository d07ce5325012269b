//! The status of a `PostgresCluster`, divided by who writes it.
//!
//! Server-side apply removes the fields that a field manager owns and leaves out. So each writer has its own
//! manager, and always applies its whole part and nothing else (K19).
//!
//! | part | writer |
//! |---|---|
//! | [`OperatorStatus`] | the operator, when it reconciles the cluster |
//! | [`LeaderStatus`] | the leader's agent, or one member of a standby site; while nobody leads, one member updates the members' problems and repeats the rest |
//! | `restored` | the member that restored the cluster from a backup |
//! | `import` | the member that imports |
//! | `lastRefusedImage` | the member that refused the image |
//! | `lastStop` | the member whose primary stopped without a successor |
//! | `site` | one agent of the site |
//! | `restoreDrill` | the operator, when it reconciles the cluster's backups |
//!
//! The operator also removes two fields that no agent would remove: `master` of a stopped cluster, and `site` of
//! a cluster that is no longer a site.

mod leader;
mod member;
mod operator;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::KubeSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use super::{LastStop, LogicalSlotStatus, PostgresCluster, RefusedImage, RestoreDrillStatus, Restored};
use crate::health::Kind;

pub use leader::{LastFailover, LeaderStatus, ProxyRevisions};
pub use member::{KeptWal, MemberRole, MemberStatus};
pub use operator::{ElectorateStatus, FixedField, LastDataLoss, OperatorStatus, Phase, Pinned, PodCheck};

/// The observed state of the cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PostgresClusterStatus {
    /// The operator's fields.
    #[serde(flatten, deserialize_with = "deserialize_part")]
    pub operator: OperatorStatus,

    /// The fields of the leader's agent.
    #[serde(flatten, deserialize_with = "deserialize_part")]
    pub leader: LeaderStatus,

    /// Where recovery ended, if the cluster was restored from a backup. Written once, by the member that ran
    /// the restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,

    /// The progress and the result of `bootstrap.import`. Written by the member that imports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Box<crate::ImportStatus>>,

    /// The last image that a member has refused for its collations or extensions. Written by that member. The condition
    /// `RollOutHalted` says whether it still matters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_refused_image: Option<RefusedImage>,

    /// With backups: what was archived when the primary last stopped without a successor. Written by its agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_stop: Option<Box<LastStop>>,

    /// The state of both sites. Written by an agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<crate::site::SiteStatus>>,

    /// The state of restore drills. Written by the operator, under a separate field manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_drill: Option<RestoreDrillStatus>,
}

/// Names the unreadable field in an error, because `flatten` hides that field's path from the caller.
fn deserialize_part<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    serde_path_to_error::deserialize(from).map_err(D::Error::custom)
}

impl PostgresCluster {
    /// The condition of this type in the status.
    pub fn condition(&self, type_: Kind) -> Option<&Condition> {
        self.status.as_ref()?.operator.conditions.iter().find(|it| it.type_ == type_)
    }

    /// What the status says about each member.
    pub fn reported_members(&self) -> &[MemberStatus] {
        self.status.as_ref().map_or(&[], |status| &status.leader.members)
    }

    /// The logical slots that a leader has last reported.
    pub fn logical_slots(&self) -> &[LogicalSlotStatus] {
        self.status.as_ref().and_then(|status| status.leader.logical_slots.as_deref()).unwrap_or_default()
    }

    /// Whether the status is more than the default that the API server gives to a new object.
    pub fn has_written_status(&self) -> bool {
        let mut default = PostgresClusterStatus::default();
        default.operator.observed_generation = Some(crate::UNOBSERVED);
        self.status.as_ref().is_some_and(|status| *status != default)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_error_names_the_unreadable_field_of_a_part() {
        for (status, field) in [
            (json!({"pinned": {"version": "x"}}), "pinned.version: "),
            (json!({"members": [{"name": "pg-0"}, {"name": 1}]}), "members[1].name: "),
        ] {
            let error = PostgresClusterStatus::deserialize(status).unwrap_err().to_string();
            assert!(error.starts_with(field), "{error}");
        }
    }
}

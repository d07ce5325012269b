//! The values that the operator chose for fields that the user left out (K24).
//!
//! The choices are stored in the ConfigMap `<cluster>-template`, which members cannot access. The operator
//! writes that ConfigMap first, and then the StatefulSet that depends on the choices. `status.pinned` only
//! reports the choices. It cannot be their source, because members may patch the status: a compromised member
//! could then choose the images of the next roll-out.

use std::collections::BTreeMap;

use api::{
    AgentRevision, Pinned, PostgresCluster, PostgresClusterSpec, Size, SuperuserLogin,
    names::labels,
    requests::{Request as _, Restart},
};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::major_upgrade::UpgradeTarget;

const KEY: &str = "choices.json";

/// Existing clusters have these choices stored as JSON, so a new field needs a serde default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Choices {
    pub version: i32,
    /// The PostgreSQL image to use if `spec.image` is not set. It changes to the operator's default image
    /// when [`crate::validate::image_update`] allows an update, for example in a maintenance window. The
    /// image is stored so that an unfinished roll-out can continue when updates are no longer allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Image of the agent. It changes only when members are replaced anyway, so that an upgrade of the
    /// operator restarts no database (K12).
    pub agent_image: String,
    /// Where the superuser may log in from. If the stored JSON lacks this field, network logins stay allowed.
    #[serde(default)]
    pub superuser_login: SuperuserLogin,
    /// The revision of the agent in `agent_image`.
    #[serde(default)]
    pub agent_revision: AgentRevision,
    /// The lowest revision among the agents that `agent_image` replaces. It is kept until all members have
    /// been ready with `agent_image`, because a failed roll-out brings the former agent back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_agent_revision: Option<AgentRevision>,
    /// The revision of the agent's image that `spec.podTemplate` names. Members then do not run `agent_image`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_agent_revision: Option<AgentRevision>,
    /// Whether the agent has replaced one that was too old, and not all members have been ready with it yet. There
    /// is nothing to roll back to meanwhile.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_agent_unproved: bool,
    /// While the agent is unproved, the PostgreSQL image of the forgotten last good template. Members check any other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proved_image: Option<String>,
    /// Whether the platform (OpenShift) assigns the user and group IDs. If false, the spec's defaults apply.
    /// This choice never changes once there is data, because PostgreSQL must own its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assigned_user: bool,
    /// The size to which `storage.autoGrow` has raised the volumes, by pool.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub grown_sizes: BTreeMap<String, Size>,
    /// A major upgrade. `version` equals its target from the commit on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeTarget>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    #[serde(flatten)]
    pub triggers: Triggers,
}

/// The last values of the annotations whose every change starts something. They outlive the annotations, because
/// a removal asks for nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Triggers {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted_at: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_attempt: Option<String>,
}

impl Triggers {
    /// Takes over the values that `cluster` has now.
    #[must_use]
    pub fn updated_from(&self, cluster: &PostgresCluster) -> Self {
        let attempt = cluster.annotations().get(labels::UPGRADE_ATTEMPT);
        Self {
            restarted_at: Restart::of(cluster).map(|request| request.0).or_else(|| self.restarted_at.clone()),
            upgrade_attempt: attempt.or(self.upgrade_attempt.as_ref()).cloned(),
        }
    }
}

/// The permission of [`crate::reconcile::UpdateQueue`] to roll out a new default image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Place {
    pub image: String,
    pub granted_at: jiff::Timestamp,
    /// All members have been ready with the image. The place is then free, and only shows that the image works.
    pub is_reached: bool,
}

/// What the queue answers to one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    pub place: Option<Place>,
    pub is_queued: bool,
    /// The cluster keeps its place only because its roll-out is stuck.
    pub is_blocking: bool,
}

impl Choices {
    /// Returns `None` if the stored choices are missing or cannot be parsed.
    pub fn from_config_map(map: &ConfigMap) -> Option<Self> {
        serde_json::from_str(map.data.as_ref()?.get(KEY)?).ok()
    }

    pub fn to_data(&self) -> Option<(String, String)> {
        Some((KEY.to_owned(), serde_json::to_string(self).ok()?))
    }

    /// The lowest revision of the agent that a member runs, or would run again after a rollback.
    pub fn oldest_agent(&self) -> AgentRevision {
        let chosen = self.own_agent_revision.unwrap_or(self.agent_revision);
        self.former_agent_revision.map_or(chosen, |former| former.min(chosen))
    }

    /// The upgrade, until it is committed.
    pub fn pending_upgrade(&self) -> Option<&UpgradeTarget> {
        self.upgrade.as_ref().filter(|target| target.to != self.version)
    }

    pub fn commit_upgrade(&mut self) {
        if let Some(target) = self.pending_upgrade().cloned() {
            (self.version, self.image) = (target.to, target.is_default_image.then_some(target.image));
        }
    }

    /// The image of `version`, while the spec describes another version because of an upgrade.
    pub fn image_despite(&self, spec: &PostgresClusterSpec) -> Option<&String> {
        let (target, is_ahead) = (self.upgrade.as_ref()?, spec.upgrade_from(self.version).is_some());
        if target.to == self.version {
            (is_ahead || target.is_undone_by(spec)).then_some(&target.image)
        } else {
            is_ahead.then_some(&target.from_image)
        }
    }

    pub fn to_status(&self) -> Pinned {
        let Self { version, image, agent_image, .. } = self.clone();
        Pinned { version, image, agent_image, oldest_agent: self.oldest_agent() }
    }
}

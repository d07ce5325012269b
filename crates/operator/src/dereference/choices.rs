//! What the operator chose for fields that a user left out (K24), stored where members cannot write.
//!
//! Members may patch the status of their cluster, so `status.pinned` only reports the choices: a member that
//! was taken over must not choose the images of the next roll-out. They are stored beside the remembered pod
//! templates, in a ConfigMap that no Role of a member names, and are written before the StatefulSet that is
//! built from them.

use api::{Pinned, SuperuserLogin};
use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};

/// The key in the ConfigMap.
const KEY: &str = "choices.json";

/// Grows with each release whose agent supports more of the spec. Revision 0 ignores `backup`, `bootstrap.restore`, `tls`,
/// `services.ipFamilyPolicy` and `postgres.superuserLogin`.
pub const AGENT_REVISION: u32 = 1;

/// A new field needs a default for clusters whose stored choices lack it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Choices {
    /// Major version of PostgreSQL.
    pub version: i32,
    /// The operator's image of PostgreSQL that is used without `spec.image`. It follows the operator's
    /// default image when [`crate::validate::image_update`] allows that, and is stored so that a roll-out
    /// that has begun goes on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Image of the agent. It changes only when members are replaced anyway, so that an upgrade of the
    /// operator restarts no database (K12).
    pub agent_image: String,
    /// From where the superuser logs in. Clusters that are older than this choice keep the network.
    #[serde(default)]
    pub superuser_login: SuperuserLogin,
    /// The [`AGENT_REVISION`] of that agent.
    #[serde(default)]
    pub agent_revision: u32,
    /// Whether the platform assigns user and groups in place of the spec's default ones. This stays as it was when the
    /// data was created, because PostgreSQL must own its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assigned_user: bool,
}

impl Choices {
    /// Reads the stored choices; `None` when there are none that can be parsed.
    pub fn from_config_map(map: &ConfigMap) -> Option<Self> {
        serde_json::from_str(map.data.as_ref()?.get(KEY)?).ok()
    }

    /// The entry of the ConfigMap.
    pub fn to_data(&self) -> Option<(String, String)> {
        Some((KEY.to_owned(), serde_json::to_string(self).ok()?))
    }

    /// The part that the status shows.
    pub fn to_status(&self) -> Pinned {
        let Self { version, image, agent_image, .. } = self.clone();
        Pinned { version, image, agent_image }
    }
}

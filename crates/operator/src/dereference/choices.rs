//! The values that the operator chose for fields that the user left out (K24).
//!
//! The choices are stored in the ConfigMap that keeps pod templates for a rollback. Members cannot access
//! that ConfigMap. It is written before the StatefulSet that is built from the choices. `status.pinned` only
//! reports the choices and is not their source, because members may patch the status, and a compromised
//! member must not be able to choose the images of the next roll-out.

use api::{Pinned, SuperuserLogin};
use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};

const KEY: &str = "choices.json";

/// Increases with each release whose agent supports more of the spec. Revision 0 ignores `backup`,
/// `bootstrap.restore`, `tls`, `services.ipFamilyPolicy` and `postgres.superuserLogin`.
pub const AGENT_REVISION: u32 = 1;

/// Existing clusters have these choices stored as JSON, so a new field needs a serde default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Choices {
    pub version: i32,
    /// The PostgreSQL image to use if `spec.image` is not set. It changes to the operator's default image
    /// when [`crate::validate::image_update`] allows that, such as in a maintenance window. Storing it lets a
    /// roll-out that has begun continue after the window has closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Image of the agent. It changes only when members are replaced anyway, so that an upgrade of the
    /// operator restarts no database (K12).
    pub agent_image: String,
    /// From where the superuser may log in. Clusters that predate this field keep their network login.
    #[serde(default)]
    pub superuser_login: SuperuserLogin,
    /// The [`AGENT_REVISION`] of the agent in `agent_image`.
    #[serde(default)]
    pub agent_revision: u32,
    /// Whether the platform (OpenShift) assigns the user and group IDs, overriding the spec's defaults. This
    /// never changes once there is data, because PostgreSQL must own its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assigned_user: bool,
}

impl Choices {
    /// Reads the stored choices; `None` when there are none that can be parsed.
    pub fn from_config_map(map: &ConfigMap) -> Option<Self> {
        serde_json::from_str(map.data.as_ref()?.get(KEY)?).ok()
    }

    /// The key and value to store in the ConfigMap.
    pub fn to_data(&self) -> Option<(String, String)> {
        Some((KEY.to_owned(), serde_json::to_string(self).ok()?))
    }

    /// The part that the status shows.
    pub fn to_status(&self) -> Pinned {
        let Self { version, image, agent_image, .. } = self.clone();
        Pinned { version, image, agent_image }
    }
}

//! `spec.update`: whether and when the operator rolls out a newer default PostgreSQL image, or a major version.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// When members are updated after the operator's default PostgreSQL image has changed.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Update {
    /// With `automatic`, the operator rolls out a new default image by itself, standbys first. With `manual`,
    /// the roll-out starts only when the user changes the annotation `matriarch.dev/restarted-at`.
    #[serde(default)]
    pub strategy: UpdateStrategy,

    /// When the roll-out of a new default image may begin, such as `Sun 02:00-04:00 UTC` or
    /// `Mon-Fri 22:00-01:30 Europe/Berlin`. An empty list allows any time. A window without days applies
    /// every day, and the time zone defaults to UTC. Changes of the spec do not wait for a window.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 128)))]
    #[x_kube(validation = Rule::new("self.all(window, window.matches('[0-9]:[0-9][0-9].*[0-9]:[0-9][0-9]'))")
        .message("update.maintenanceWindows: write for example Sun 02:00-04:00 UTC"))]
    pub maintenance_windows: Vec<String>,

    /// An image, by its whole name, that is rolled out even if it changes the version of a collation in use.
    /// A restore into that image rebuilds no indexes. They can then miss rows and admit duplicates until you
    /// rebuild them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    pub accept_collation_change_of: Option<String>,

    /// Confirms a higher `version`. The upgrade waits for a maintenance window, if any is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub major: Option<crate::major_upgrade::MajorUpgrade>,
}

/// An image that a member has refused, because it changes the version of a collation in use.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RefusedImage {
    /// Name of the image.
    #[schemars(length(max = 512))]
    pub image: String,
    /// UID of the pod that had the image.
    #[schemars(length(max = 64))]
    pub pod_uid: String,
    /// The collations, their indexes, and how to accept the change.
    #[schemars(length(max = 2048))]
    pub message: String,
}

/// Who starts the roll-out of a new default image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum UpdateStrategy {
    /// The operator.
    #[default]
    Automatic,
    /// The user.
    Manual,
}

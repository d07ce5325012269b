//! `spec.update`: whether and when the operator rolls out a newer default image.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// When members are updated to a newer default image of the operator.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Update {
    /// `automatic`: a new default image of the operator is rolled out, standbys first. `manual`: only when
    /// the annotation `matriarch.dev/restarted-at` changes.
    #[serde(default)]
    pub strategy: UpdateStrategy,

    /// When such a roll-out may begin, such as `Sun 02:00-04:00 UTC` or `Mon-Fri 22:00-01:30 Europe/Berlin`;
    /// any time if empty. Days default to every day, the time zone to UTC. Changes of the spec do not wait
    /// for a window.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 128)))]
    #[x_kube(validation = Rule::new("self.all(window, window.matches('[0-9]:[0-9][0-9].*[0-9]:[0-9][0-9]'))")
        .message("update.maintenanceWindows: write for example Sun 02:00-04:00 UTC"))]
    pub maintenance_windows: Vec<String>,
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

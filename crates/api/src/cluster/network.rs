//! `spec.networkPolicy`: turns the members' NetworkPolicy on or off.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The operator's NetworkPolicy for the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberNetworkPolicy {
    /// Whether to create the policy. It admits only members and the operator to the agents' port 8009. If
    /// standbys make backups, the same holds for pgBackRest's port 8010. With `spec.proxy`, only proxies reach
    /// port 8011. Only members reach the liveness port 8007, and all other ports stay open. The policy is not
    /// created while another NetworkPolicy selects the members.
    #[serde(default = "crate::yes")]
    pub enabled: bool,
}

impl Default for MemberNetworkPolicy {
    fn default() -> Self {
        Self { enabled: true }
    }
}

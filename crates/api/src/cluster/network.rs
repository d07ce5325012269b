//! `spec.networkPolicy`: turns the members' NetworkPolicy on or off.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The operator's NetworkPolicy for the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberNetworkPolicy {
    /// Whether to create the policy: only members and the operator reach port 8009 (and 8010, if standbys
    /// make backups), no pod reaches port 8007, and all other ports stay open. It is not created while
    /// another NetworkPolicy selects members.
    #[serde(default = "yes")]
    pub enabled: bool,
}

impl Default for MemberNetworkPolicy {
    fn default() -> Self {
        Self { enabled: yes() }
    }
}

fn yes() -> bool {
    true
}

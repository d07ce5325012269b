//! The agent's page `/status`, which the plugin reads. Either of them may be the newer one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The page. The protocol's own types stay JSON here, so that a reader can skip one that it does not know.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AgentStatus {
    /// The agent's version.
    pub version: String,
    /// The answer to the readiness probe.
    pub ready: Option<bool>,
    /// Set while the member is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_ready_because: Option<String>,
    /// The latest decisions, the oldest first.
    pub decisions: Vec<AgentDecision>,
    /// What the agent's checks have found.
    pub findings: Value,
    /// All warnings about the member, those that need attention first. Some are also in `findings`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<AgentWarning>,
    /// Whether the API server rejects the pod's token.
    pub pod_may_be_gone: bool,
    /// As in the member's entry of the cluster's status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The code of `problem`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem_code: Option<crate::ProblemCode>,
    /// How far a long action has come.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// The parameters that the member has derived from its memory, unless the user's replace them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub derived_parameters: BTreeMap<String, String>,
    /// An `ha::View`. Null while the agent starts.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub view: Value,
    /// The time since `view` was taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub view_age_millis: Option<u64>,
    /// The time since each peer was last heard. A peer that was never heard is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_silence_millis: Option<BTreeMap<String, u64>>,
}

/// Something that the user should know about a member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentWarning {
    /// The name of a [`crate::health::Reason`]. It stays text, so that a reader can show one of a newer agent.
    pub reason: String,
    /// What the agent has found.
    pub message: String,
}

/// A decision that the agent has made once, or several times in a row.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentDecision {
    /// When it was first made.
    pub first: jiff::Timestamp,
    /// When it was last made.
    pub last: jiff::Timestamp,
    /// How often it was made.
    pub times: u64,
    /// What it ordered.
    pub actions: Value,
    /// Each is an `ha::Reason`. Numbers in them, such as durations, are those of the last repetition.
    pub because: Vec<Value>,
}

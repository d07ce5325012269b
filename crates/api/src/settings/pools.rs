//! What the members of a pool need to know about it. The pool's role is in their pods' environment instead.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The settings of one pool of `spec.pools`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolSettings {
    /// Parameters that replace or add to the cluster's. The values are not quoted.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    /// Replaces [`crate::MemberSettings::storage_bytes`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_bytes: Option<u64>,
    /// How far a shadow stays behind. Without it, a shadow is held.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// How far a shadow replays.
    pub replay: Replay,
}

/// How far a shadow replays. Users choose it by [`crate::names::labels::replay_annotation`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", tag = "to")]
pub enum Replay {
    /// It follows the primary, behind by its delay.
    #[default]
    Delayed,
    /// It replays the commits up to a time, and stays there.
    Until {
        /// The time, in microseconds since 1970.
        unix_micros: i64,
    },
    /// It stays where it is, because the requested time lay in the future when the operator first saw it.
    Refused {
        /// That time, in microseconds since 1970.
        unix_micros: i64,
    },
    /// It stays where it is. A value that only a newer agent knows means this too.
    #[serde(other)]
    Hold,
}

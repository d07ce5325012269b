//! The revisions of the agent. An operator runs those of its own release and of the last one (decision 41).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::PostgresClusterSpec;

/// The revision of an agent. It increases with each release whose agent can do more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct AgentRevision(pub u32);

impl AgentRevision {
    /// The revision of the agent that is built from this source.
    pub const CURRENT: Self = Self(6);
    /// The revision of the last release.
    pub const PREVIOUS: Self = Self(5);

    /// Whether the operator runs agents and proxies of this revision.
    pub fn is_supported(self) -> bool {
        self >= Self::PREVIOUS
    }

    /// The one gate for whatever the previous agent cannot take part in. Call it on the oldest member's revision.
    /// Each release deletes all calls.
    pub fn all_members_current(self) -> bool {
        self >= Self::CURRENT
    }
}

impl std::fmt::Display for AgentRevision {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The fields of the spec that the previous agent would ignore. Setting one replaces the members, so none has a
/// default in the schema. A new value of an old field is written as `backup.from: standby`.
pub const NEW_FIELDS: &[&str] =
    &["bootstrap.import.acceptMissingWrites", "bootstrap.import.trustRoles", "bootstrap.restore.rehearsal"];

/// Whether `spec` sets one of [`NEW_FIELDS`].
pub fn has_new_field(spec: &PostgresClusterSpec) -> bool {
    let spec = serde_json::to_value(spec).unwrap_or_default();
    NEW_FIELDS.iter().any(|field| is_set(&spec, field))
}

fn is_set(spec: &Value, field: &str) -> bool {
    let (path, wanted) = field.split_once(": ").map_or((field, None), |(path, value)| (path, Some(value)));
    has_value(spec, &path.split('.').collect::<Vec<_>>(), wanted)
}

fn has_value(value: &Value, path: &[&str], wanted: Option<&str>) -> bool {
    match (value, path) {
        (Value::Array(items), _) => items.iter().any(|item| has_value(item, path, wanted)),
        (_, [name, rest @ ..]) => value.get(name).is_some_and(|inner| has_value(inner, rest, wanted)),
        (Value::String(text), []) => wanted.is_none_or(|wanted| wanted == text),
        (other, []) => wanted.is_none_or(|wanted| wanted.parse::<Value>().is_ok_and(|it| it == *other)),
    }
}

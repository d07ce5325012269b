//! Identifies a pool, which is a group of members that share a StatefulSet, and derives its names.

use api::names::{self, DEFAULT_POOL};

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PoolId {
    /// The members that `spec.instances` counts.
    #[default]
    Default,
}

impl PoolId {
    /// The value of the label `matriarch.dev/pool`.
    pub fn name(&self) -> &str {
        match self {
            Self::Default => DEFAULT_POOL,
        }
    }

    pub fn stateful_set(&self, cluster: &str) -> String {
        match self {
            Self::Default => names::stateful_set(cluster),
        }
    }
}

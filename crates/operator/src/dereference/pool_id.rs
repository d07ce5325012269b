//! Identifies a pool, which is a group of members that share a StatefulSet, and derives its names.

use api::names::{self, DEFAULT_POOL};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

const MAX_NAME_LENGTH: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PoolId {
    /// The members that `spec.instances` counts.
    #[default]
    Default,
    /// A pool that is or was in `spec.pools`.
    Named(String),
}

impl PoolId {
    /// Returns `None` if `spec.pools` may not have a pool of this name.
    pub fn named(name: &str) -> Option<Self> {
        let is_valid = name.len() <= MAX_NAME_LENGTH
            && name != DEFAULT_POOL
            && name.starts_with(|first: char| first.is_ascii_lowercase())
            && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        is_valid.then(|| Self::Named(name.to_owned()))
    }

    pub fn of_stateful_set(cluster: &str, set: &str) -> Option<Self> {
        if set == names::stateful_set(cluster) {
            return Some(Self::Default);
        }
        Self::named(set.strip_prefix(&names::pool(cluster, ""))?)
    }

    /// Returns `None` if no member of the cluster can have this name.
    pub fn of_pod(cluster: &str, pod: &str) -> Option<Self> {
        let (set, _) = pod.rsplit_once('-')?;
        names::ordinal(set, pod).and_then(|_| Self::of_stateful_set(cluster, set))
    }

    pub fn of_claim(cluster: &str, claim: &PersistentVolumeClaim) -> Option<Self> {
        Self::of_pod(cluster, super::claims::pod_of(claim)?)
    }

    /// The value of the label `matriarch.dev/pool`.
    pub fn name(&self) -> &str {
        match self {
            Self::Default => DEFAULT_POOL,
            Self::Named(name) => name,
        }
    }

    pub fn stateful_set(&self, cluster: &str) -> String {
        match self {
            Self::Default => names::stateful_set(cluster),
            Self::Named(name) => names::pool(cluster, name),
        }
    }

    /// The beginning of the pool's keys in the ConfigMap `<cluster>-template`.
    pub fn key_prefix(&self) -> String {
        match self {
            Self::Default => String::new(),
            Self::Named(name) => format!("{name}."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pods_name_tells_its_pool() {
        assert_eq!(PoolId::of_pod("pg", "pg-2"), Some(PoolId::Default));
        assert_eq!(PoolId::of_pod("pg", "pg--r2-10"), Some(PoolId::Named("r2".into())));
        assert_eq!(PoolId::of_pod("pg--r2", "pg--r2-10"), Some(PoolId::Default));
        for other in ["pg--r2", "pg--1", "pg-r2-0", "pg--r2-01", "pg--a--b-0", "pg--default-0", "pgx--r2-0"] {
            assert_eq!(PoolId::of_pod("pg", other), None, "{other}");
        }
    }
}

//! The pod template that each pool's StatefulSet is about to use.

use std::collections::{BTreeMap, BTreeSet};

use crate::dereference::{facts::MemberFacts, pool_id::PoolId, references::PodRequirement};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Targets(pub BTreeMap<PoolId, Target>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub hash: String,
    /// The hash of a template that was rolled back.
    pub given_up: Option<String>,
    pub requirements: BTreeSet<PodRequirement>,
    /// In bytes. `None` if the container `postgres` has no limit.
    pub memory_limit: Option<u64>,
}

impl Targets {
    /// The targets of a cluster without `spec.pools`.
    pub fn of_default_pool(hash: &str, given_up: Option<&str>) -> Self {
        let target = Target {
            hash: hash.to_owned(),
            given_up: given_up.map(str::to_owned),
            requirements: BTreeSet::new(),
            memory_limit: None,
        };
        Self([(PoolId::Default, target)].into())
    }

    pub fn is_outdated(&self, member: &MemberFacts) -> bool {
        self.0.get(&member.pool).is_some_and(|target| member.hash.as_ref() != Some(&target.hash))
    }

    /// The spec's parameters were checked only against the new limit, so they may not fit into this pod.
    pub fn awaits_more_memory(&self, member: &MemberFacts) -> bool {
        let wanted = self.0.get(&member.pool).and_then(|target| target.memory_limit);
        self.is_outdated(member)
            && member.memory_limit.is_some_and(|limit| limit < wanted.unwrap_or(u64::MAX))
    }

    pub fn is_given_up(&self, member: &MemberFacts) -> bool {
        member.hash.is_some() && self.0.get(&member.pool).is_some_and(|target| target.given_up == member.hash)
    }
}

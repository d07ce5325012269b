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
}

impl Targets {
    /// The targets of a cluster without `spec.pools`.
    pub fn of_default_pool(hash: &str, given_up: Option<&str>) -> Self {
        let target = Target {
            hash: hash.to_owned(),
            given_up: given_up.map(str::to_owned),
            requirements: BTreeSet::new(),
        };
        Self([(PoolId::Default, target)].into())
    }

    pub fn is_outdated(&self, member: &MemberFacts) -> bool {
        self.0.get(&member.pool).is_some_and(|target| member.hash.as_ref() != Some(&target.hash))
    }

    pub fn is_given_up(&self, member: &MemberFacts) -> bool {
        member.hash.is_some() && self.0.get(&member.pool).is_some_and(|target| target.given_up == member.hash)
    }
}

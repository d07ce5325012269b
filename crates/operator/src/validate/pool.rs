//! The values that all members of one pool share.

use std::collections::BTreeMap;

use api::{Resources, Scheduling, Size, Storage};

use super::cluster::ValidatedCluster;
use crate::dereference::pool_id::PoolId;

#[derive(Clone, Debug)]
pub struct ValidatedPool {
    pub id: PoolId,
    pub resources: Option<Resources>,
    pub scheduling: Option<Scheduling>,
    pub storage: Storage,
    /// The size of a new member's volume: `storage.size`, or more if an existing volume is larger.
    pub volume_size: Size,
    /// All parameters that the spec sets for these members.
    pub parameters: BTreeMap<String, String>,
}

impl ValidatedCluster {
    pub fn default_pool(&self) -> ValidatedPool {
        ValidatedPool {
            id: PoolId::Default,
            resources: self.spec.resources.clone(),
            scheduling: self.spec.scheduling.clone(),
            storage: self.spec.storage.clone(),
            volume_size: self.volume_size,
            parameters: self.parameters.clone(),
        }
    }
}

//! What the cluster should be like after all that was done to it. Entries write this, and judges read it.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::Value;

use super::entry::Allowance;
use super::rights::TeamRights;
use crate::cluster::merge;

/// The name of the PostgresCluster at each site.
pub(crate) const CLUSTER: &str = "pg";
/// The limit for all pools of all sites together, because the rig shares one machine.
pub(crate) const MOST_MEMBERS: u64 = 5;
/// The values of `durability.whenShort`. `None` omits the field.
pub(crate) const WHEN_SHORT: [Option<&str>; 3] = [None, Some("block"), Some("continue")];

#[derive(Debug, Clone, Default)]
pub(crate) struct Expected {
    /// One site, or two with `--sites`.
    pub(crate) sites: Vec<ExpectedSite>,
    /// The index of the site that takes writes.
    pub(crate) active: usize,
    pub(crate) stores: Vec<ObjectStore>,
    /// Each name has a PostgresRole, and a PostgresDatabase that the role owns.
    pub(crate) databases: Vec<String>,
    pub(crate) rights: TeamRights,
    /// The rights before their last edit.
    pub(crate) earlier_rights: TeamRights,
    /// The merge patch for the spec that takes the last edit back, if that is possible.
    pub(crate) undo: Option<Value>,
    pub(crate) losses: Vec<RowLoss>,
    pub(crate) round: RoundFacts,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ExpectedSite {
    pub(crate) namespace: String,
    /// The whole PostgresCluster, as its user would apply it now.
    pub(crate) manifest: Value,
}

/// An S3 server for one repository. It has a namespace of its own, so that it outlives a disaster.
#[derive(Debug, Clone, Default)]
pub(crate) struct ObjectStore {
    /// The name of the repository, and of the Secret with its credentials at each site.
    pub(crate) repository: String,
    pub(crate) namespace: String,
    pub(crate) ca_certificate: String,
}

/// Rows that the user has given up.
#[derive(Debug, Clone)]
pub(crate) struct RowLoss {
    /// In Unix microseconds. Rows acknowledged before this period, or sent after it, are not affected.
    pub(crate) period: Range<u64>,
    /// After going back in time, the rows must be gone. After a disaster, they may be.
    pub(crate) is_certain: bool,
}

/// What has happened in the current round. Each round begins with new facts.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoundFacts {
    /// Round 0 only judges the new cluster.
    pub(crate) number: usize,
    /// The names of the drawn entries.
    pub(crate) entries: Vec<&'static str>,
    pub(crate) has_fault: bool,
    pub(crate) allowed: BTreeSet<Allowance>,
    pub(crate) has_reached_milestone: bool,
}

impl Expected {
    pub(crate) fn site(&self) -> &ExpectedSite {
        &self.sites[self.active]
    }

    /// The spec of the active site.
    pub(crate) fn spec(&self) -> &Value {
        &self.site().manifest["spec"]
    }

    pub(crate) fn has_partner(&self) -> bool {
        self.sites.len() > 1
    }

    /// The index of the standby site.
    pub(crate) fn partner(&self) -> Option<usize> {
        self.has_partner().then(|| 1 - self.active)
    }

    /// How many more members may run.
    pub(crate) fn room(&self) -> u64 {
        MOST_MEMBERS.saturating_sub(self.sites.iter().map(ExpectedSite::members).sum())
    }
}

impl ExpectedSite {
    pub(crate) fn instances(&self) -> u64 {
        self.manifest["spec"]["instances"].as_u64().unwrap_or(3)
    }

    pub(crate) fn pools(&self) -> &[Value] {
        self.manifest["spec"]["pools"].as_array().map_or(&[], Vec::as_slice)
    }

    /// The number of members that can lead.
    pub(crate) fn electable(&self) -> u64 {
        let spares = self.pools().iter().filter(|pool| pool["role"] == "spare");
        self.instances() + spares.map(pool_size).sum::<u64>()
    }

    /// Whether the loss of one standby would stop writes, so that a spec without `whenShort` is refused.
    pub(crate) fn must_state_when_short(&self) -> bool {
        let acks = self.manifest["spec"]["durability"]["acks"].as_u64().unwrap_or(1);
        self.instances() > 0 && (2..acks + 2).contains(&self.electable())
    }

    /// Applies a merge patch for the spec. If the result needs a `whenShort`, it gets `choice`. Returns the whole patch.
    pub(crate) fn edit(&mut self, change: &Value, choice: &str) -> Value {
        let mut change = change.clone();
        merge(&mut self.manifest["spec"], &change);
        if self.must_state_when_short() && self.manifest["spec"]["durability"]["whenShort"].is_null() {
            change["durability"]["whenShort"] = choice.into();
            merge(&mut self.manifest["spec"], &change);
        }
        change
    }

    pub(crate) fn members(&self) -> u64 {
        self.instances() + self.pools().iter().map(pool_size).sum::<u64>()
    }
}

fn pool_size(pool: &Value) -> u64 {
    pool["instances"].as_u64().unwrap_or(1)
}

//! Measures how many bytes the old primary needs to become a standby.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::steps::MemberLogLine;
use crate::faults::{Victim, exec};
use crate::world::E2eWorld;

/// What `pg_rewind` has copied, as Matriarch's agent logs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rewound {
    pub(crate) wal_bytes: u64,
    pub(crate) other_bytes: u64,
}

impl Rewound {
    pub(crate) fn find(logs: &[MemberLogLine]) -> Option<Self> {
        logs.iter().find_map(|line| serde_json::from_str(&line.text).ok())
    }
}

/// The kernel's count for the pod's network, which serves every system alike. A new pod begins at zero.
pub(crate) async fn received_bytes(world: &E2eWorld, victim: &Victim) -> Result<u64> {
    let read = ["cat", "/sys/class/net/eth0/statistics/rx_bytes"];
    let count = exec(world, &victim.namespace, &victim.pod, &read).await?;
    count.trim().parse().context("read the count of received bytes")
}

//! Measures how long an isolated primary keeps acknowledging writes to a client on the same node.
//!
//! This module only counts those writes. A later check of all clients' logs shows whether the writes are in
//! the database, and whether another member acknowledged writes at the same time.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::timeline;
use crate::client::{ClientOptions, ClientPod};
use crate::cluster::Cluster;
use crate::faults::{Fault, Victim};
use crate::world::E2eWorld;

/// The writes that the isolated primary acknowledged to the client on its node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Isolated {
    /// The number of acknowledgements that arrived while the primary was cut off.
    pub(crate) acknowledged: u64,
    /// Milliseconds from the start of the isolation to the last acknowledgement, or 0 if there was none.
    pub(crate) for_ms: u64,
}

/// A client on the primary's node that connects only to the primary's own address.
#[derive(Debug)]
pub(crate) struct IsolatedClient(ClientPod);

impl IsolatedClient {
    /// Starts the client if the fault cuts the primary off from its peers, and otherwise returns `None`. With
    /// `observe`, the client also records whether that primary is in recovery.
    pub(crate) async fn start(
        world: &E2eWorld,
        cluster: &Cluster,
        fault: Fault,
        victim: &Victim,
        observe: bool,
    ) -> Result<Option<Self>> {
        if !fault.cuts_off() {
            return Ok(None);
        }
        let options = ClientOptions {
            observe: if observe { vec![cluster.member_host(&victim.pod)] } else { Vec::new() },
            ..ClientOptions::beside(cluster, &victim.pod, Some(victim.node.clone()))
        };
        ClientPod::start(world, cluster, &options).await.map(|client| Some(Self(client)))
    }

    /// Stops the client and counts the writes that were acknowledged during the isolation, which lasted from
    /// `cut` to `mended` (microseconds since 1970). The client's node must be reachable again.
    pub(crate) async fn acknowledgements(&self, world: &E2eWorld, cut: u64, mended: u64) -> Result<Isolated> {
        self.0.stop(world).await?;
        let acks = timeline::acknowledged(&self.0.log(world).await?)?;
        Ok(count_during_cut(acks.values().flatten().copied(), cut, mended))
    }

    /// Returns the client, so that its log can be checked together with those of the other clients.
    pub(crate) fn into_client(self) -> ClientPod {
        self.0
    }
}

fn count_during_cut(acks: impl Iterator<Item = u64>, cut: u64, mended: u64) -> Isolated {
    let times: Vec<u64> = acks.filter(|at| (cut + 1..mended).contains(at)).collect();
    let last = times.iter().max().copied().unwrap_or(cut);
    Isolated { acknowledged: times.len() as u64, for_ms: (last - cut).div_ceil(1000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_acknowledged_during_the_cut_counts() {
        let acks = [900, 1000, 1001, 5_500, 9000, 12_000];
        assert_eq!(count_during_cut(acks.into_iter(), 1000, 9000), Isolated { acknowledged: 2, for_ms: 5 });
        assert_eq!(count_during_cut(acks.into_iter(), 10_000, 11_000), Isolated::default());
    }
}

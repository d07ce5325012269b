//! Checks that the following agree on which member is the primary: the pod label `role`, the record, the
//! write Service `pgwrite`, the PostgresCluster's status, and PostgreSQL itself.

pub(crate) mod status;
mod streak;

use std::time::Duration;

use anyhow::Result;

use crate::client::ClientPod;
use crate::cluster::Cluster;
use crate::snapshot::ClusterSnapshot;
use crate::wait;
use crate::world::E2eWorld;

/// Waits until the cluster is whole and SQL queries confirm the role of each member and the `pgwrite` route.
pub(crate) async fn wait_for_one_primary(
    world: &E2eWorld,
    cluster: &Cluster,
    client: &ClientPod,
    instances: usize,
    timeout: Duration,
) -> Result<ClusterSnapshot> {
    let check = async || {
        let seen = cluster.snapshot(world).await?;
        if let Some(why) = seen.deficiency(instances) {
            return Ok(Err(format!("{why}: {seen}")));
        }
        for member in &seen.members {
            let answer =
                client.ask_member(world, &cluster.member_host(&member.name), member.ip.as_deref()).await?;
            if answer.server != member.ip {
                return Ok(Err(format!("{} answers from {:?}: {seen}", member.name, answer.server)));
            }
            if answer.in_recovery == (Some(member.name.as_str()) == seen.leader()) {
                return Ok(Err(format!("{} has the wrong role, {answer:?}: {seen}", member.name)));
            }
        }
        let through = client.ask(world, &cluster.write_host()).await?;
        if through.in_recovery || through.server != seen.leader_pod()?.ip {
            return Ok(Err(format!("pgwrite leads to {through:?}: {seen}")));
        }
        Ok(Ok(seen))
    };
    wait::until("one primary, and everything agrees", timeout, check).await
}

//! Checks that the label, the record, `pgwrite`, the status and PostgreSQL itself name the same primary.

use std::time::Duration;

use anyhow::Result;

use crate::client::Client;
use crate::cluster::Cluster;
use crate::snapshot::Snapshot;
use crate::wait;
use crate::world::World;

/// Waits until the cluster is whole and each PostgreSQL has the role that the record gives it.
pub(crate) async fn wait_for_one_primary(
    world: &World,
    cluster: &Cluster,
    client: &Client,
    instances: usize,
    bound: Duration,
) -> Result<Snapshot> {
    let look = async || {
        let seen = cluster.look(world).await?;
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
                return Ok(Err(format!(
                    "{} says pg_is_in_recovery() = {}: {seen}",
                    member.name, answer.in_recovery
                )));
            }
        }
        let through = client.ask(world, &cluster.write_host()).await?;
        if through.in_recovery || through.server != seen.leader_pod()?.ip {
            return Ok(Err(format!("pgwrite leads to {through:?}: {seen}")));
        }
        Ok(Ok(seen))
    };
    let (seen, _) = wait::until("one primary, and everything agrees", bound, look).await?;
    Ok(seen)
}

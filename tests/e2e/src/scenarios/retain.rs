//! A cluster that is deleted with `deletionPolicy: Retain` and created again keeps its database (K15).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use serde_json::json;

use crate::client::{ClientOptions, ClientPod};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::scenarios::failover::make_leader;
use crate::snapshot::ClusterSnapshot;
use crate::{judge, world::E2eWorld};

/// This scenario fails if:
/// - the Lease or a retained Secret has an owner reference, and is therefore deleted with the cluster;
/// - initdb runs although the volume claims hold data;
/// - the recreated cluster assumes that `pg-0` has the newest data.
pub(crate) async fn adopted(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("retain").await?;
    // Make `pg-2` the leader, so that `pg-0` does not necessarily have the newest data.
    let third = names::pod("pg", 2);
    let change = json!({"spec": {"failover": {"priorities": {&third: 10}}}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    make_leader(world, &cluster, &third, 3).await?;
    let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let client = ClientPod::start(world, &cluster, &ClientOptions::default()).await?;
    client.stop(world).await?;
    let kept = passwords(world, &cluster).await?;

    cluster.delete_and_wait(world).await?;
    let claims = world.api::<PersistentVolumeClaim>(&namespace);
    for ordinal in 0..3 {
        let claim = names::data_claim(&names::pod(&cluster.name, ordinal));
        let found = claims.get_opt(&claim).await?;
        ensure!(found.is_some_and(|claim| claim.metadata.deletion_timestamp.is_none()), "{claim} is gone");
    }
    let lease = world.api::<Lease>(&namespace).get_opt(&names::lease(&cluster.name)).await?;
    ensure!(lease.is_some(), "the record is gone");

    let again = Cluster::minimal(world, &namespace, &change).await?;
    let after = again.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let identifier =
        |seen: &ClusterSnapshot| seen.record.as_ref().and_then(|record| record.system_identifier);
    ensure!(identifier(&before).is_some(), "the record holds no system identifier: {before}");
    ensure!(identifier(&after) == identifier(&before), "another database: {before} became {after}");

    ensure!(after.epoch() > before.epoch(), "the epoch did not grow: {before} became {after}");
    ensure!(passwords(world, &again).await? == kept, "a password changed");
    judge::wait_for_one_primary(world, &again, &client, 3, Duration::from_secs(60)).await?;
    client.finish(world, &again).await?;
    world.remove_namespace(&namespace).await
}

async fn passwords(world: &E2eWorld, cluster: &Cluster) -> Result<Vec<Vec<u8>>> {
    let secrets = world.api::<Secret>(&cluster.namespace);
    let mut passwords = Vec::new();
    for name in [names::app_secret(&cluster.name), names::superuser_secret(&cluster.name)] {
        let mut data = secrets.get(&name).await?.data.with_context(|| format!("{name} is empty"))?;
        passwords.push(data.remove("password").with_context(|| format!("{name} has no password"))?.0);
    }
    Ok(passwords)
}

//! A spare acknowledges commits and leads. No write is lost when it is stopped or removed while it leads.

use anyhow::{Result, ensure};
use api::health::Kind;
use serde_json::json;

use super::{SPARE, changed, claim_uid, create, ensure_answer, set_pools, spare, wait_until_removed, whole};
use crate::client::{ClientOptions, ClientPod};
use crate::cluster::HEAL_TIMEOUT;
use crate::faults::Fault;
use crate::scenarios::failover::{run_fault_on, switch_over};
use crate::steps::expect_condition;
use crate::world::{E2eWorld, now};

pub(crate) async fn use_spare(world: &E2eWorld) -> Result<()> {
    // With `block`, every commit needs the spare, which is the only standby.
    let durability = json!({"whenShort": "block"});
    let cluster =
        create(world, &json!({"instances": 1, "durability": durability, "pools": [spare()]})).await?;
    ensure_answer(world, &cluster, "pg-0", "SELECT sync_state FROM pg_stat_replication", "quorum").await?;
    cluster.patch(world, &json!({"spec": {"instances": 2, "failover": {"priorities": {SPARE: 10}}}})).await?;
    run_fault_on(world, &cluster, Fault::Delete, 3).await?;
    ensure!(cluster.leader(world).await? == SPARE, "the spare has not taken over, despite its priority");

    let client = ClientPod::start(world, &cluster, &ClientOptions::default()).await?;
    cluster.patch(world, &json!({"spec": {"instances": 0}})).await?;
    cluster.wait_until(world, "all pods are gone", HEAL_TIMEOUT, |seen| seen.pods().next().is_none()).await?;
    expect_condition(world, &cluster, Kind::Ready, "False", "spec.instances is 0").await?;
    cluster.patch(world, &json!({"spec": {"instances": 2}})).await?;
    if whole(world, &cluster).await?.leader() != Some(SPARE) {
        switch_over(world, &cluster, Some(SPARE.to_owned())).await?;
    }
    client.wait_until_resumed(world, now()).await?;

    let (claim, since) = (claim_uid(world, &cluster, SPARE).await?, now());
    cluster.patch(world, &json!({"spec": {"pools": null, "failover": {"priorities": null}}})).await?;
    wait_until_removed(world, &cluster, "spare").await?;
    let before = whole(world, &cluster).await?;
    client.report_gap(world, "gap while the leading spare is removed", since, Fault::Delete.target()).await?;

    for change in [json!({"role": "delayed", "delay": "1h"}), json!({})] {
        set_pools(world, &cluster, &[changed(spare(), &change)]).await?;
        whole(world, &cluster).await?.ensure_untouched_since(&before)?;
        ensure!(claim_uid(world, &cluster, SPARE).await? == claim, "the pool has not kept its volume");
        set_pools(world, &cluster, &[]).await?;
        wait_until_removed(world, &cluster, "spare").await?;
    }
    client.finish(world, &cluster).await?;
    world.remove_namespace(&cluster.namespace).await
}

//! An edit of one pool touches only that pool. A wrong edit is refused, can be undone, and costs no volume.

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use serde_json::json;

use super::{
    REPORTING, changed, claim_uid, create, ensure_answer, reporting, set_pools, spare, wait_for_answer,
    wait_until_replaced, whole,
};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::steps::expect_condition;
use crate::world::E2eWorld;

pub(crate) async fn edit(world: &E2eWorld) -> Result<()> {
    let pool = changed(reporting(), &json!({"storage": {"size": "2Gi"}}));
    let cluster =
        create(world, &json!({"instances": 1, "durability": {"whenShort": "block"}, "pools": [pool]}))
            .await?;
    let first = whole(world, &cluster).await?;
    let claim = claim_uid(world, &cluster, REPORTING).await?;
    let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
    let requested = serde_json::to_value(claims.get("pgdata-pg--reporting-0").await?.spec)?;
    ensure!(requested["resources"]["requests"]["storage"] == "2Gi", "not the pool's size: {requested}");
    let edit = async |change| set_pools(world, &cluster, &[changed(pool.clone(), &change)]).await;

    for instances in [2, 0, 1] {
        edit(json!({"instances": instances})).await?;
        whole(world, &cluster).await?;
    }
    edit(json!({"parameters": {"max_connections": "150"}})).await?;
    wait_for_answer(world, &cluster, REPORTING, "SHOW max_connections", "150").await?;
    ensure_answer(world, &cluster, "pg-0", "SHOW max_connections", "100").await?;
    let before = whole(world, &cluster).await?;
    edit(json!({"resources": {"requests": {"cpu": "123m"}}})).await?;
    wait_until_replaced(world, &cluster, &before, REPORTING).await?;
    let pod = serde_json::to_string(&world.api::<Pod>(&cluster.namespace).get(REPORTING).await?.spec)?;
    ensure!(pod.contains("123m"), "the pod lacks the pool's resources: {pod}");

    for (change, words) in [
        (json!({"role": "spare"}), "role"),
        (json!({"name": "default"}), "name"),
        (json!({"delay": "1h"}), "delay"),
        (changed(spare(), &json!({"parameters": {"work_mem": "1MB"}})), "parameters"),
    ] {
        let error = edit(change.clone()).await.err().with_context(|| format!("{change} is accepted"))?;
        ensure!(error.root_cause().to_string().contains(words), "{change}: {error:#}");
    }
    edit(json!({"parameters": {"max_connections": "20"}})).await?;
    expect_condition(world, &cluster, Kind::SpecValid, "False", "max_connections").await?;
    edit(json!({})).await?;
    expect_condition(world, &cluster, Kind::SpecValid, "True", "").await?;

    // Another cluster has the name, and then only the volume, that a new pool would need.
    let other = json!({"metadata": {"name": "pg--spare"}, "spec": {"instances": 1}});
    let other = Cluster::minimal(world, &cluster.namespace, &other).await?;
    other.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let foreign = claim_uid(world, &other, "pg--spare-0").await?;
    other.delete_and_wait(world).await?;
    set_pools(world, &cluster, &[pool.clone(), spare()]).await?;
    expect_condition(world, &cluster, Kind::SpecValid, "False", "pg--spare").await?;
    ensure!(cluster.snapshot(world).await?.member("pg--spare-0").is_none(), "a pod uses the other's volume");
    edit(json!({})).await?;
    expect_condition(world, &cluster, Kind::SpecValid, "True", "").await?;

    whole(world, &cluster).await?.ensure_untouched_since(&first)?;
    ensure!(
        claim_uid(world, &other, "pg--spare-0").await? == foreign,
        "the other cluster has lost its volume"
    );
    ensure!(claim_uid(world, &cluster, REPORTING).await? == claim, "the pool has lost its volume");
    world.remove_namespace(&cluster.namespace).await
}

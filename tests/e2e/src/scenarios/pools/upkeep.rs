//! Backups, the proxy, evictions, certificates and deletion work with a pool of each role.

use anyhow::{Result, ensure};
use api::health::Kind;
use api::names::labels;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{EvictParams, ListParams};
use serde_json::json;

use super::{
    REPORTING, SHADOW, SPARE, claim_uid, create, ensure_answer, reporting, shadow, spare, wait_for_answer,
    wait_until_replaced, whole,
};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT};
use crate::scenarios::certificates;
use crate::scenarios::failover::switch_over;
use crate::steps::{connect_verified, expect_condition, sql};
use crate::wait;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

const ROWS: &str = "SELECT count(*) FROM kept";

pub(crate) async fn keep_up(world: &E2eWorld) -> Result<()> {
    let backup = json!({"from": "standby", "repositories": [{"name": "local", "volume": {"size": "1Gi"}}]});
    let pools = [reporting(), spare(), shadow("1h")];
    let spec = json!({"instances": 1, "durability": {"whenShort": "block"},
        "pools": pools, "backup": backup, "proxy": {"replicas": 1}});
    let cluster = create(world, &spec).await?;
    expect_condition(world, &cluster, Kind::BackupHealthy, "True", "").await?;
    expect_condition(world, &cluster, Kind::ProxyReady, "True", "").await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let session = bench.open_session(&bench.uri("proxy-libpq-uri").await?).await?;
    switch_over(world, &cluster, Some(SPARE.to_owned())).await?;
    session.check().await?;
    sql(world, &cluster, "CREATE TABLE kept AS SELECT 1 AS a").await?;

    let restore =
        json!({"instances": 1, "bootstrap": {"restore": {"cluster": "pg"}}, "deletionPolicy": "Delete"});
    let copy = json!({"metadata": {"name": "copy"}, "spec": restore});
    let copy = Cluster::minimal(world, &cluster.namespace, &copy).await?;
    copy.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    ensure_answer(world, &copy, "copy-0", ROWS, "1").await?;
    copy.delete_and_wait(world).await?;

    // As in a drain: missing passive members do not keep the leading spare from being evicted.
    let before = whole(world, &cluster).await?;
    let pods = world.api::<Pod>(&cluster.namespace);
    for pod in [REPORTING, SHADOW, SPARE] {
        let evict = async || Ok(Ok(pods.evict(pod, &EvictParams::default()).await?));
        wait::until(&format!("{pod} is evicted"), HANG_LIMIT, evict).await?;
    }
    ensure!(
        pods.evict("pg-0", &EvictParams::default()).await.is_err(),
        "both members that can lead were evicted"
    );
    for pod in [REPORTING, SHADOW, SPARE] {
        wait_until_replaced(world, &cluster, &before, pod).await?;
    }
    session.check().await?;

    switch_over(world, &cluster, Some(SPARE.to_owned())).await?;
    sql(world, &cluster, "INSERT INTO kept VALUES (2)").await?;
    let claim = claim_uid(world, &cluster, SHADOW).await?;
    cluster.delete_and_wait(world).await?;
    let again = Cluster::minimal(world, &cluster.namespace, &json!({"spec": spec})).await?;
    whole(world, &again).await?;
    wait_for_answer(world, &again, REPORTING, ROWS, "2").await?;
    ensure!(claim_uid(world, &again, SHADOW).await? == claim, "the shadow has not kept its volume");
    ensure_answer(world, &again, SHADOW, "SELECT to_regclass('kept') IS NULL", "t").await?;

    again.patch(world, &json!({"spec": {"deletionPolicy": "Delete"}})).await?;
    again.delete_and_wait(world).await?;
    let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
    wait::until("the claims of all pools are gone", HEAL_TIMEOUT, async || {
        let left = claims.list(&ListParams::default().labels(labels::CLUSTER)).await?.items.len();
        wait::when(left == 0, || format!("{left} are left"))
    })
    .await?;
    world.remove_namespace(&cluster.namespace).await
}

pub(crate) async fn replace_authority(world: &E2eWorld) -> Result<()> {
    let pools = [reporting(), spare(), shadow("168h")];
    let cluster =
        create(world, &json!({"instances": 1, "durability": {"whenShort": "block"}, "pools": pools})).await?;
    Box::pin(certificates::replace_authority(world, &cluster)).await?;
    for host in [format!("pg--reporting.{}.svc", cluster.namespace), cluster.member_host(SHADOW)] {
        ensure!(connect_verified(world, &cluster, &format!("host={host}")).await?, "{host} is a primary");
    }
    world.remove_namespace(&cluster.namespace).await
}

//! Runs every command of `docs/pools.md` unchanged, and checks what its text promises.

use anyhow::{Result, ensure};
use api::PostgresCluster;
use kube::ResourceExt as _;
use serde_json::json;

use super::{REPORTING, SHADOW, SPARE, claim_uid, ensure_answer, wait_for_answer, wait_until_removed, whole};
use crate::cluster::{Cluster, HANG_LIMIT};
use crate::faults::Fault;
use crate::scenarios::failover::run_fault_on;
use crate::steps::{connect_verified, leader_time, sql};
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../../docs/pools.md");

pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let home = &cluster.namespace;
    let before = whole(world, &cluster).await?;
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    cluster.patch(world, &manual.yaml("role: delayed")?).await?;
    whole(world, &cluster).await?.ensure_untouched_since(&before)?;
    let list = manual.run(home, "-L role,matriarch.dev/pool").await?;
    for (pod, columns) in [(REPORTING, "replica reporting"), (SPARE, "replica spare"), (SHADOW, " shadow")] {
        let mut lines = list.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        ensure!(
            lines.any(|line| line.starts_with(pod) && line.ends_with(columns)),
            "{pod} is not shown: {list}"
        );
    }

    let uri = manual.run(home, "pool-reporting-uri").await?;
    let host = format!("pg--reporting.{home}.svc");
    ensure!(uri.contains(&host), "the URI does not lead to {host}");
    let login = async || connect_verified(world, &cluster, &format!("host={host}")).await.map(Ok);
    let is_standby = wait::until("a login at the pool's Service", HANG_LIMIT, login).await?;
    ensure!(is_standby, "{host} leads to the primary");
    ensure_answer(world, &cluster, REPORTING, "SHOW work_mem", "256MB").await?;

    sql(world, &cluster, "SET ROLE app; CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
        .await?;
    manual.set("BEFORE", &leader_time(world, &cluster).await?);
    sql(world, &cluster, "DROP TABLE orders").await?;
    ensure_answer(world, &cluster, SHADOW, "SELECT to_regclass('orders') IS NULL", "t").await?;
    manual.run(home, "replay-shadow=hold").await?;
    ensure_flux_keeps_the_hold(world, &cluster).await?;
    run_fault_on(world, &cluster, Fault::Postmaster, 4).await?;
    manual.run(home, "replay.until").await?;
    ensure_flux_keeps_the_hold(world, &cluster).await?;
    manual.run(home, "pg_dump").await?;
    let rows = "SET ROLE app; SELECT count(*) FROM orders";
    ensure!(sql(world, &cluster, rows).await? == "1000", "rows are missing");
    wait_for_answer(world, &cluster, REPORTING, rows, "1000").await?;
    manual.run(home, "replay-shadow=resume").await?;
    sql(world, &cluster, "DROP TABLE orders").await?;

    manual.run(home, "/spec/pools").await?;
    for pool in ["reporting", "spare", "shadow"] {
        wait_until_removed(world, &cluster, pool).await?;
    }
    whole(world, &cluster).await?;
    for pod in [REPORTING, SPARE, SHADOW] {
        claim_uid(world, &cluster, pod).await?;
    }
    manual.run(home, "delete pvc").await?;
    ensure!(manual.unread.is_empty(), "no step runs these blocks: {:?}", manual.unread);
    Ok(())
}

/// Flux removes the fields of each manager whose name begins with `kubectl`.
async fn ensure_flux_keeps_the_hold(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let object = world.api::<PostgresCluster>(&cluster.namespace).get(&cluster.name).await?;
    let mut entries = object.managed_fields().iter();
    let owner = entries.find(|entry| json!(entry.fields_v1).to_string().contains("replay-shadow"));
    let manager = owner.and_then(|entry| entry.manager.as_deref());
    ensure!(manager.is_some_and(|name| !name.starts_with("kubectl")), "the hold belongs to {manager:?}");
    Ok(())
}

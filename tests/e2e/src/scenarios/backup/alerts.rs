//! Prometheus watches a cluster with backups and a proxy, through a healthy failover and through real faults.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names::labels;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, ListParams};
use serde_json::{Value, json};

use super::{start_cluster, store};
use crate::cluster::{Cluster, HEAL_TIMEOUT};
use crate::faults;
use crate::scenarios::failover::wait_for_next_epoch;
use crate::scenarios::prometheus::Prometheus;
use crate::steps::{sql, sql_on};
use crate::wait;
use crate::world::E2eWorld;

const DASHBOARD: &str = include_str!("../../../../../charts/matriarch-operator/files/dashboard.json");
const ALERT_TIMEOUT: Duration = Duration::from_secs(300);

/// Fails if an idle cluster or a failover fires an alert, if a fault fires none, or if a panel has no data.
pub(crate) async fn fire_alerts(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "alerts", 3).await?;
    let namespace = &cluster.namespace;
    cluster.patch(world, &json!({"spec": {"proxy": {"replicas": 1}}})).await?;
    let prometheus = Prometheus::start(world).await?;
    // The volumes of the rig are as full as this machine's disk.
    let firing = format!(
        r#"ALERTS{{alertstate="firing", namespace=~"{namespace}|", alertname!="MatriarchVolumeFilling"}}"#
    );
    let expect = async |wanted: &[&str]| {
        let wanted: BTreeSet<String> = wanted.iter().map(|name| format!("Matriarch{name}")).collect();
        let what = format!("the alerts are {wanted:?}");
        let seen = wait::until(&what, ALERT_TIMEOUT, async || {
            let seen = prometheus.alerts(&firing).await?;
            let is_met = if wanted.is_empty() { seen.is_empty() } else { seen.is_superset(&wanted) };
            Ok(if is_met { Ok(seen) } else { Err(format!("{seen:?}")) })
        });
        seen.await.map(|seen| world.say(format!("firing: {seen:?}")))
    };

    tokio::time::sleep(Duration::from_secs(30)).await;
    let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    cluster.delete_pod(world, &before.leader_pod()?.name, None).await?;
    wait_for_next_epoch(world, &cluster, &before).await?;
    let after = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    expect_data_in_panels(&prometheus, &cluster).await?;
    tokio::time::sleep(Duration::from_secs(45)).await;
    let fired = prometheus.alerts(&format!("count_over_time({firing}[1h])")).await?;
    ensure!(fired.is_empty(), "an idle cluster and a healthy failover have fired {fired:?}");

    let standby = &after.standbys().next().context("there is no standby")?.name;
    let mistake =
        |value: Value| json!({"metadata": {"annotations": {labels::replay_annotation("none"): value}}});
    cluster.patch(world, &mistake(json!("hold"))).await?;
    store::set_reachable(world, namespace, false).await?;
    sql_on(world, &cluster, standby, "SELECT pg_wal_replay_pause()").await?;
    sql(
        world,
        &cluster,
        "SELECT pg_logical_emit_message(true, 'lag', repeat('x', 10 << 20)) FROM generate_series(1, 14)",
    )
    .await?;
    let crowd = "echo 'SELECT pg_sleep(600)' | pgbench -n -c 91 -f - -U postgres app >/dev/null 2>&1 &";
    faults::exec(world, namespace, &after.leader_pod()?.name, &["sh", "-c", crowd]).await?;
    expect(&["SpecNotApplied", "BackupFailing", "ReplicationLag", "ConnectionsNearLimit"]).await?;
    sql(
        world,
        &cluster,
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'pgbench'",
    )
    .await?;
    sql_on(world, &cluster, standby, "SELECT pg_wal_replay_resume()").await?;
    store::set_reachable(world, namespace, true).await?;
    cluster.patch(world, &mistake(Value::Null)).await?;

    faults::cordon_all(world).await?;
    for selector in [labels::PROXY, "role=replica"] {
        let chosen = ListParams::default().labels(selector);
        world.api::<Pod>(namespace).delete_collection(&DeleteParams::default(), &chosen).await?;
    }
    expect(&["NoQuorum", "Degraded", "ProxyNotReady"]).await?;
    faults::end_all(world).await?;
    expect(&[]).await?;
    // Alerts would also end if Prometheus no longer saw anything.
    let up = prometheus.query(&format!(r#"pg_up{{namespace="{namespace}"}} == 1"#)).await?;
    ensure!(up.len() == 3, "{up:?}");
    world.remove_namespace(namespace).await
}

async fn expect_data_in_panels(prometheus: &Prometheus, cluster: &Cluster) -> Result<()> {
    let filled = DASHBOARD.replace("$namespace", &cluster.namespace).replace("$cluster", &cluster.name);
    let dashboard: Value = serde_json::from_str(&filled.replace("$__rate_interval", "1m"))?;
    let panels = dashboard["panels"].as_array().context("there are no panels")?;
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    for query in targets.chain([&dashboard["annotations"]["list"][0]]) {
        let expression = query["expr"].as_str().context("a query has no expression")?;
        wait::until(expression, Duration::from_secs(90), async || {
            let result = prometheus.query(expression).await?;
            wait::when(result.iter().any(|it| it["value"][1] != "NaN"), || "no data".to_owned())
        })
        .await?;
    }
    Ok(())
}

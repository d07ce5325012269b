//! `kubectl matriarch replace-volumes` under load.

use std::time::Instant;

use anyhow::{Result, ensure};
use api::health::Kind;
use api::names::labels;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::json;

use super::{PROXIED, WRITES, ensure_rows, wait_for_proxies};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::plugin::PluginUser;
use crate::scenarios::failover::leader_change;
use crate::steps::{expect_condition, sql};
use crate::workbench::Workbench;
use crate::world::E2eWorld;

/// Fails if too small a size is accepted, if an old volume remains, or if pgbench sees an error or loses a row.
pub(crate) async fn replace(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("volumes").await?;
    let spec = json!({"spec": {"proxy": {}, "storage": {"size": "4Gi", "autoGrow": {"limit": "8Gi"}}}});
    let cluster = Cluster::minimal(world, &namespace, &spec).await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    wait_for_proxies(world, &cluster).await?;
    let user = PluginUser::new(world, &namespace, "edit").await?;
    user.expect_words(1, "replace-volumes", "pass --yes").await?;
    user.expect_words(0, "replace-volumes --yes", "no member's volume is larger").await?;

    let bench = Workbench::start(world, &cluster, None).await?;
    let uri = bench.uri(PROXIED).await?;
    bench.create_tables(&uri).await?;
    // The data alone must exceed the limit for 256Mi, because the amount of WAL differs from run to run.
    sql(world, &cluster, "CREATE TABLE ballast AS SELECT repeat('x', 1000) FROM generate_series(1, 130000)")
        .await?;
    let pgbench = bench.start_pgbench(&uri, WRITES, "prepared").await?;

    let storage = |size| json!({"spec": {"storage": {"size": size, "storageClass": "sized"}}});
    cluster.patch(world, &storage("256Mi")).await?;
    expect_condition(
        world,
        &cluster,
        Kind::SpecValid,
        "True",
        "until you run kubectl matriarch replace-volumes",
    )
    .await?;
    world.say(user.expect_words(1, "replace-volumes --yes", "more than 60 % of 256Mi").await?);
    cluster.snapshot(world).await?.ensure_untouched_since(&before)?;

    cluster.patch(world, &storage("1Gi")).await?;
    let since = Instant::now();
    let printed = user.expect_words(0, "replace-volumes --yes", "new volumes for pg-0, pg-1, pg-2").await?;
    let after = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    world.say(format!("after {:?}, {}:\n{printed}", since.elapsed(), leader_change(&before, &after)));
    ensure_rows(world, &cluster, pgbench.finish().await?).await?;

    let claims = world.api::<PersistentVolumeClaim>(&namespace).list(&ListParams::default()).await?.items;
    ensure!(claims.len() == 3, "{claims:?}");
    for claim in claims {
        ensure!(!claim.annotations().contains_key(labels::RETIRED), "{claim:?}");
        let claim = serde_json::to_value(claim)?;
        let is_new =
            claim["spec"]["storageClassName"] == "sized" && claim["status"]["capacity"]["storage"] == "1Gi";
        ensure!(is_new, "{claim}");
    }
    world.remove_namespace(&namespace).await
}

//! One unchanged manifest creates a cluster, and brings back its newest rows after each of two lost namespaces.

use anyhow::{Result, ensure};
use api::health::Kind;
use k8s_openapi::api::core::v1::Namespace;
use kube::Api;
use serde_json::json;

use super::{RESTORE_TIMEOUT, archive_all, expect_condition, expect_rows, sql, store, wait_for_backup};
use crate::cluster::{Cluster, merge};
use crate::steps::set_secret;
use crate::wait;
use crate::world::E2eWorld;

/// This scenario fails if:
/// - the first cluster runs the checks of a restore, or a later one runs `init.sql`,
/// - a later cluster is empty or lacks the rows of the cluster before it, or
/// - removing `bootstrap.restore` and `init.sql` is refused or restarts PostgreSQL.
pub(crate) async fn lose_namespaces(world: &E2eWorld) -> Result<()> {
    let storage = world.namespace("one-manifest-store").await?;
    let mut access: serde_json::Value = store::CREDENTIALS.into_iter().collect();
    access["ca.crt"] = json!(store::start(world, &storage).await?);
    let mut repository = store::s3();
    merge(&mut repository, &json!({"s3": {"endpoint": format!("s3.{storage}.svc:7070")}}));
    let manifest = json!({"spec": {
        "instances": 1,
        "backup": {"repositories": [repository]},
        "bootstrap": {
            "init": {"sql": [{"secret": {"name": "schema", "key": "sql"}}]},
            "restore": {"repository": "main", "optional": true, "checks": ["select count(*) > 1 from kept"]},
        },
    }});
    let schema = json!({"sql": "SET ROLE app; CREATE TABLE kept AS SELECT 0 AS a;"});
    let home = world.namespace("one-manifest").await?;
    let apply = async |rows: &str| {
        set_secret(world, &home, "s3", &access).await?;
        set_secret(world, &home, store::KEY, &json!({"passphrase": "kept-outside"})).await?;
        set_secret(world, &home, "schema", &schema).await?;
        let cluster = Cluster::minimal(world, &home, &manifest).await?;
        expect_rows(world, &cluster, rows).await?;
        world.say(format!("the rows {rows} after {:.1} s", cluster.applied.elapsed().as_secs_f64()));
        anyhow::Ok(cluster)
    };

    for rows in ["0", "0,1"] {
        let cluster = Box::pin(apply(rows)).await?;
        wait_for_backup(world, &cluster).await?;
        sql(world, &cluster, "INSERT INTO kept SELECT max(a) + 1 FROM kept").await?;
        archive_all(world, &cluster).await?;
        world.remove_namespace(&home).await?;
        let namespaces = Api::<Namespace>::all(world.client.clone());
        let is_gone = async || wait::when(namespaces.get_opt(&home).await?.is_none(), || "it exists".into());
        wait::until("the namespace is gone", RESTORE_TIMEOUT, is_gone).await?;
        world.create_namespace(&home).await?;
    }
    let cluster = Box::pin(apply("0,1,2")).await?;
    expect_condition(world, &cluster, Kind::Restored, "True", "everything that was archived").await?;

    let started = sql(world, &cluster, "SELECT pg_postmaster_start_time()").await?;
    cluster.patch(world, &json!({"spec": {"bootstrap": {"restore": null, "init": {"sql": null}}}})).await?;
    expect_condition(world, &cluster, Kind::Progressing, "False", "").await?;
    expect_condition(world, &cluster, Kind::Ready, "True", "accepts writes").await?;
    let now = sql(world, &cluster, "SELECT pg_postmaster_start_time()").await?;
    ensure!(now == started, "PostgreSQL was restarted at {now}");
    world.remove_namespace(&home).await?;
    world.remove_namespace(&storage).await
}

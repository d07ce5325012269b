//! Rolls out, and restores into, an image whose C library sorts differently.

use anyhow::{Context as _, Result, ensure};
use api::health::Kind;
use serde_json::json;

use super::{RESTORE_TIMEOUT, backup, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::snapshot::ClusterSnapshot;
use crate::steps::{expect_condition, leader_time, sql};
use crate::world::E2eWorld;

const OTHER_IMAGE: &str = "rig.test/pg-collation:17";
const INDEX: &str = "app.public.names_pkey";
const SCHEMA: &str =
    "CREATE TABLE names (name text PRIMARY KEY); INSERT INTO names VALUES ('a'), ('B'), ('c'), ('D')";
const FOUND_BY_INDEX: &str = "SET enable_seqscan = off;
    SELECT count((SELECT name FROM names WHERE name = wanted)) FROM unnest('{a,B,c,D}'::text[]) wanted";

pub(crate) async fn change_sort_order(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("collations").await?;
    store::start(world, &namespace).await?;
    let spec = json!({
        "instances": 2, "durability": {"whenShort": "continue"},
        "backup": backup(), "bootstrap": {"init": {"locale": "en_US.utf8"}},
    });
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    let before = cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    let image = before.leader_pod()?.image.clone().context("the leader has no image")?;
    wait_for_backup(world, &cluster).await?;
    sql(world, &cluster, SCHEMA).await?;

    expect_halt(world, &cluster, OTHER_IMAGE).await?;
    wait_for_image(world, &cluster, 2, &image).await?.ensure_same_leader(&before)?;

    let restore = json!({"cluster": cluster.name, "target": {"time": leader_time(world, &cluster).await?}});
    let spec = json!({"instances": 1, "image": OTHER_IMAGE, "bootstrap": {"restore": restore}});
    let copy =
        Cluster::minimal(world, &namespace, &json!({"metadata": {"name": "copy"}, "spec": spec})).await?;
    copy.wait_until_whole(world, 1, RESTORE_TIMEOUT).await?;
    expect_condition(world, &copy, Kind::Restored, "True", "").await?;
    ensure!(sql(world, &copy, FOUND_BY_INDEX).await? == "4", "the restore has not rebuilt the index");
    expect_condition(world, &copy, Kind::Degraded, "False", "").await?;
    // The first image no longer fits the rebuilt index.
    expect_halt(world, &copy, &image).await?;
    wait_for_image(world, &copy, 1, OTHER_IMAGE).await?;

    cluster.patch(world, &json!({"spec": {"update": {"acceptCollationChangeOf": OTHER_IMAGE}}})).await?;
    wait_for_image(world, &cluster, 2, OTHER_IMAGE).await?;
    expect_condition(world, &cluster, Kind::Degraded, "True", INDEX).await?;
    ensure!(sql(world, &cluster, FOUND_BY_INDEX).await? != "4", "the other image sorts as the first does");
    sql(world, &cluster, "REINDEX DATABASE CONCURRENTLY app").await?;
    for database in ["app", "postgres", "template1"] {
        sql(world, &cluster, &format!("ALTER DATABASE {database} REFRESH COLLATION VERSION")).await?;
    }
    ensure!(sql(world, &cluster, FOUND_BY_INDEX).await? == "4", "the rebuilt index misses rows");
    expect_condition(world, &cluster, Kind::Degraded, "False", "").await?;
    world.remove_namespace(&namespace).await
}

async fn expect_halt(world: &E2eWorld, cluster: &Cluster, image: &str) -> Result<()> {
    world.say(format!("{} gets {image}", cluster.name));
    cluster.patch(world, &json!({"spec": {"image": image}})).await?;
    expect_condition(world, cluster, Kind::RollOutHalted, "True", INDEX).await?;
    Ok(())
}

async fn wait_for_image(
    world: &E2eWorld,
    cluster: &Cluster,
    instances: usize,
    image: &str,
) -> Result<ClusterSnapshot> {
    let is_done = |seen: &ClusterSnapshot| {
        seen.deficiency(instances).is_none()
            && seen.members.iter().all(|it| it.image.as_deref() == Some(image))
    };
    let seen = cluster.wait_until(world, "all members serve with the image", FORM_TIMEOUT, is_done).await?;
    world.say(format!("{} serves with {image}", cluster.name));
    Ok(seen)
}

//! A running cluster gets an extension from an image, and keeps it through mistaken edits and a restore drill.

use anyhow::{Result, ensure};
use api::health::Kind;
use serde_json::{Value, json};

use super::installation::POSTGIS;
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT, merge};
use crate::scenarios::backup::{archive_all, drill::drill, store, wait_for_backup};
use crate::steps::{expect_condition, sql};
use crate::wait;
use crate::world::E2eWorld;

const CHECK: &str = "SELECT public.ST_X(at) = 13 FROM public.places";
/// PostGIS has one update script for all earlier versions, and calls them `ANY`.
const UPDATE: &str =
    "UPDATE pg_extension SET extversion = 'ANY' WHERE extname = 'postgis'; ALTER EXTENSION postgis UPDATE";

fn listing(change: &Value) -> Value {
    let mut entry = json!({"name": "postgis", "major": 18, "image": POSTGIS, "libraryPaths": ["system"]});
    merge(&mut entry, change);
    json!({"spec": {"postgres": {"extensionImages": [entry]}}})
}

pub(crate) async fn add_and_break(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("extension-images").await?;
    store::start(world, &namespace).await?;
    let spec = json!({"version": 18, "instances": 2, "durability": {"whenShort": "continue"},
        "imagePullPolicy": "Never", "backup": store::backup()});
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    let good = listing(&json!({}));
    // A member that lacks the image cannot start with this library.
    let preloading = |libraries| json!({"spec": {"postgres": {"sharedPreloadLibraries": libraries}}});
    let mut both = preloading(json!(["postgis-3"]));
    merge(&mut both, &good);
    for (edit, is_loaded) in [(both, true), (preloading(Value::Null), false)] {
        cluster.patch(world, &edit).await?;
        wait::until("the primary has restarted", FORM_TIMEOUT, async || {
            let loaded = sql(world, &cluster, "SHOW shared_preload_libraries").await?;
            Ok(if loaded.contains("postgis-3") == is_loaded { Ok(()) } else { Err(loaded) })
        })
        .await?;
    }
    wait::until("all members have the image", HEAL_TIMEOUT, async || {
        let create =
            "CREATE EXTENSION postgis; SET ROLE app; CREATE TABLE places AS SELECT ST_Point(13, 52) AS at";
        Ok(Ok(sql(world, &cluster, create).await?))
    })
    .await?;
    sql(world, &cluster, UPDATE).await?;
    expect_condition(world, &cluster, Kind::Progressing, "False", "").await?;
    let before = cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;

    for (mistake, words) in [
        (listing(&json!({"modulePath": "lbi"})), "has no directory lbi"),
        (listing(&json!({"libraryPaths": null})), "postgis-3, which does not load"),
        (listing(&json!({"image": "rig.test/postgis:81"})), "rig.test/postgis:81"),
        (json!({"spec": {"postgres": null}}), "postgis-3, which does not load"),
    ] {
        cluster.patch(world, &mistake).await?;
        expect_condition(world, &cluster, Kind::RollOutHalted, "True", words).await?;
        cluster.patch(world, &good).await?;
        cluster.wait_until_cleared(world, Kind::RollOutHalted).await?;
        let after = cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;
        ensure!(after.epoch() == before.epoch(), "{mistake} has reached the primary");
        ensure!(sql(world, &cluster, CHECK).await? == "t", "PostGIS answers wrongly");
    }
    wait_for_backup(world, &cluster).await?;
    archive_all(world, &cluster).await?;
    drill(world, &cluster, &json!([CHECK]), "True").await.map(drop)
}

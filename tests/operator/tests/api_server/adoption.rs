//! A cluster is deleted with `deletionPolicy: Retain` and applied again over its volumes (K15).
//!
//! Fails if the new cluster opens the superuser's login, takes another major version for its data, reports a
//! skipped restore as ready, or cannot go back to the spec that made the data.

use api::{SuperuserLogin, names, names::labels::VOLUME_NOTE};
use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use serde_json::{Value, json};

use crate::corrections::member_settings;
use crate::fixtures::{assert_refused, restoring, settled_cluster, spec_with_instances};
use crate::wait;
use crate::world::{self, OperatorWorld};

async fn delete_cluster(world: &OperatorWorld) {
    world.delete(&world::CLUSTER, "pg").await;
    world.wait_until_gone(&world::CLUSTER, "pg").await;
    for name in [names::settings("pg"), names::last_good_template("pg")] {
        world.wait_until_gone(&world::CONFIG_MAP, &name).await;
    }
}

/// Leaves the claim as an earlier release did.
async fn remove_note(world: &OperatorWorld) {
    let patch = json!({"metadata": {"annotations": {VOLUME_NOTE: null}}});
    world.merge(&world::CLAIM, "pgdata-pg-0", &patch).await;
}

async fn warnings(world: &OperatorWorld, reason: &str) -> usize {
    let events = world.api::<Event>().list(&ListParams::default()).await.unwrap();
    let is_wanted =
        |it: &&Event| it.reason.as_deref() == Some(reason) && it.type_.as_deref() == Some("Warning");
    events.iter().filter(is_wanted).count()
}

pub(crate) async fn wait_for_warning(world: &OperatorWorld, reason: &str) {
    wait::until(reason, async || (warnings(world, reason).await > 0).then_some(()).ok_or("no Event")).await;
}

async fn apply_again(world: &OperatorWorld, spec: Value) -> SuperuserLogin {
    world.create("pg", spec).await;
    world.wait_until_healthy("pg").await;
    member_settings(world).await.unwrap().postgres.superuser_login
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn the_superuser_stays_off_the_network() {
    let (world, _operator, _agents) = settled_cluster("closed", spec_with_instances(1), 500).await;
    delete_cluster(&world).await;
    assert_eq!(apply_again(&world, spec_with_instances(1)).await, SuperuserLogin::Local);
    assert_eq!(world.condition("pg", "SuperuserOverNetwork").await.0, "");
    assert_eq!(warnings(&world, "SuperuserKeptLocal").await, 0, "the volumes say how it was");

    delete_cluster(&world).await;
    remove_note(&world).await;
    assert_eq!(apply_again(&world, spec_with_instances(1)).await, SuperuserLogin::Local);
    wait_for_warning(&world, "SuperuserKeptLocal").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_manifest_that_differs_from_the_volumes_can_be_corrected() {
    let mut spec = json!({"storage": {"size": "1Gi"}, "instances": 1, "version": 18});
    let (world, _operator, _agents) = settled_cluster("differs", spec.clone(), 500).await;
    delete_cluster(&world).await;
    spec["version"] = json!(17);
    spec["storage"]["storageClass"] = json!("other");
    spec["bootstrap"] = json!({"init": {"owner": "other"}});
    world.create("pg", spec).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["this cluster is 18"]).await;

    world.edit("pg", json!({"version": 18})).await;
    world.wait_for_condition("pg", "SpecValid", "True", &["another bootstrap.init"]).await;
    world.edit("pg", json!({"storage": {"storageClass": null}, "bootstrap": null})).await;
    assert_eq!(world.wait_until_healthy("pg").await.status.unwrap().operator.correctable, []);
    assert_refused(&world, json!({"bootstrap": {"init": {"owner": "other"}}}), "spec.bootstrap").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_skipped_restore_is_not_ready_until_the_spec_drops_it() {
    let (world, _operator, _agents) = settled_cluster("skipped", spec_with_instances(1), 500).await;
    delete_cluster(&world).await;
    world.create("pg", restoring("0/1000000")).await;
    world.wait_for_condition("pg", "RestoreSkipped", "True", &["go-back-in-time.md"]).await;
    world.wait_for_condition("pg", "Ready", "False", &["RestoreSkipped", "nothing was restored"]).await;
    wait_for_warning(&world, "RestoreSkipped").await;

    world.edit("pg", json!({"bootstrap": {"restore": null}})).await;
    world.wait_for_condition("pg", "Ready", "True", &[]).await;
    assert_eq!(world.condition("pg", "RestoreSkipped").await.0, "");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_the_restore_that_made_the_volumes_may_be_applied_again() {
    let (world, _operator, _agents) = settled_cluster("again", restoring("0/1000000"), 500).await;
    delete_cluster(&world).await;
    apply_again(&world, restoring("0/1000000")).await;
    world.wait_for_condition("pg", "RestoreSkipped", "False", &["RestoredBefore"]).await;
    assert_eq!(world.condition("pg", "Ready").await.0, "True");
    assert_eq!(warnings(&world, "RestoreSkipped").await, 0);

    delete_cluster(&world).await;
    world.create("pg", restoring("0/2000000")).await;
    world.wait_for_condition("pg", "Ready", "False", &["RestoreSkipped"]).await;
}

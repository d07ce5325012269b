//! The operator empties an EndpointSlice whose pod is gone or has a new address, unless the slice has changed
//! since the operator read it. The operator leaves all other slices alone (K3).
//!
//! These tests fail if the operator:
//! - replaces a slice without sending its `resourceVersion`,
//! - identifies a pod by name instead of UID,
//! - empties a correct slice, or
//! - writes while the members may still be electing a leader.

use std::time::{Duration, Instant};

use api::names;
use k8s_openapi::api::core::v1::Pod;
use kubernetes::FieldManager;
use kubernetes::endpoint_slices::{IpFamily, Published, Slices};
use kubernetes::pods::PodFacts;
use serde_json::json;

use crate::fake_agents::{address, route, target};
use crate::fixtures::{settled_cluster, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

async fn addresses(world: &OperatorWorld) -> Vec<String> {
    let slice = world.get(&world::SLICE, "pg-pgwrite-ipv4").await.unwrap();
    let endpoints = slice["endpoints"].as_array().cloned().unwrap_or_default();
    endpoints.iter().map(|endpoint| endpoint["addresses"][0].as_str().unwrap().to_owned()).collect()
}

async fn wait_until_emptied(world: &OperatorWorld) {
    wait::until("an empty slice", async || {
        let there = addresses(world).await;
        if there.is_empty() { Ok(()) } else { Err(there) }
    })
    .await;
}

/// Creates a healthy cluster and stops its agents, so that only the operator writes the EndpointSlice.
async fn routed_cluster(name: &str, instances: u32) -> (OperatorWorld, TestOperator) {
    let (world, operator, agents) = settled_cluster(name, spec_with_instances(instances), 700).await;
    drop(agents);
    assert_eq!(addresses(&world).await.len(), 1);
    (world, operator)
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k3_a_slice_is_emptied_when_its_pod_is_gone() {
    let (world, _operator) = routed_cluster("gone", 1).await;
    // A new pod with the same name but another UID appears at once.
    world.delete(&world::POD, "pg-0").await;
    wait_until_emptied(&world).await;
    let slice = world.get(&world::SLICE, "pg-pgwrite-ipv4").await.unwrap();
    assert_eq!(slice["metadata"]["annotations"]["matriarch.dev/epoch"], "1", "in the epoch that it had");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn members_choose_a_primary_before_the_operator_does_anything() {
    let (world, operator) = routed_cluster("election-pause", 3).await;
    let deleted = Instant::now();
    world.delete(&world::POD, "pg-0").await;
    world.edit("pg", json!({"postgres": {"parameters": {"work_mem": "8MB"}}})).await;
    wait_until_emptied(&world).await;
    // The slice can be empty before the test has recorded the operator's write, so wait for that too.
    let first = wait::until("a recorded write", async || {
        let writes = operator.traffic.writes();
        writes.iter().find(|write| write.at > deleted).map(|write| write.at - deleted).ok_or("none")
    })
    .await;
    assert!(first > Duration::from_millis(1900), "the operator wrote already after {first:?}");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k3_a_slice_is_emptied_when_its_pod_gets_another_address() {
    let (world, _operator) = routed_cluster("recycled", 1).await;
    // After a restart of its node, a pod has the same UID but a new address.
    let other = json!({"podIP": "239.99.0.1", "podIPs": [{"ip": "239.99.0.1"}]});
    world.merge_status(&world::POD, "pg-0", &other).await.unwrap();
    wait_until_emptied(&world).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k3_a_paused_cluster_s_stale_slice_is_emptied_too() {
    let (world, _operator) = routed_cluster("pausedslice", 1).await;
    world.edit("pg", json!({"paused": true})).await;
    world.wait_for_condition("pg", "Progressing", "False", &["Paused"]).await;
    world.delete(&world::POD, "pg-0").await;
    wait_until_emptied(&world).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k3_a_refused_cluster_s_stale_slice_is_emptied_too() {
    let (world, _operator) = routed_cluster("refusedslice", 1).await;
    // The schema accepts this limit, but the operator refuses it.
    world.edit("pg", json!({"resources": {"limits": {"memory": "64Mi"}}})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["surely takes"]).await;
    world.delete(&world::POD, "pg-0").await;
    wait_until_emptied(&world).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k3_a_slice_that_is_right_is_left_alone() {
    let (world, operator) = routed_cluster("right", 2).await;
    let before = world.get(&world::SLICE, "pg-pgwrite-ipv4").await.unwrap();
    // The agents decide which pod is in the slice; the pod's readiness does not.
    let not_ready = json!({"conditions": [{"type": "Ready", "status": "False"}]});
    world.merge_status(&world::POD, "pg-0", &not_ready).await.unwrap();
    world.wait_for_condition("pg", "Ready", "False", &["does not accept writes yet"]).await;
    operator.wait_until_quiet(Duration::from_millis(700)).await;
    assert_eq!(world.get(&world::SLICE, "pg-pgwrite-ipv4").await.unwrap(), before);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k3_a_new_leader_s_slice_survives_an_operator_that_saw_the_old_one() {
    let (world, operator) = routed_cluster("cas", 2).await;
    let agent = world.clone();
    let which = |method: &http::Method, path: &str| {
        *method != http::Method::POST && path.ends_with("/endpointslices/pg-pgwrite-ipv4")
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // Just before the operator empties the slice, let a new leader write its own address into the slice.
    operator.traffic.before(which, move || async move {
        let cluster = agent.cluster("pg").await;
        let pod: Pod = agent.api().get("pg-1").await.unwrap();
        let leader = target(&PodFacts::of(&pod).unwrap());
        let slices = Slices::new(agent.calls.clone(), FieldManager::AGENT);
        let route = route(&cluster, &names::write_service("pg"));
        let targets = std::slice::from_ref(&leader);
        let published = slices.publish(&route, IpFamily::V4, ha::Epoch(2), ha::Boot(2), targets).await;
        let _ = sender.send(published.unwrap());
    });
    world.delete(&world::POD, "pg-0").await;
    let published =
        tokio::time::timeout(wait::TIMEOUT, receiver).await.expect("the operator wants to empty it");
    assert_eq!(published.unwrap(), Published::Written);
    let pod: Pod = world.api().get("pg-1").await.unwrap();
    let wanted = vec![address(&pod.metadata.uid.unwrap()).to_string()];
    wait::always(Duration::from_secs(7), "the new leader's slice", async || {
        let there = addresses(&world).await;
        if there == wanted { Ok(()) } else { Err(there) }
    })
    .await;
}

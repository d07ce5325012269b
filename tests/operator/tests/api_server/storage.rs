//! To grow volumes, the operator patches the PersistentVolumeClaims and recreates the StatefulSet without
//! stopping its pods. If the storage class does not allow expansion, a condition says so (K13).
//!
//! These tests fail if the pods are deleted with the StatefulSet, or if the claim template keeps its old
//! size. They also fail if the operator only logs that the API server refused to grow a claim.

use std::time::Duration;

use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject, PostParams};
use kube::core::GroupVersionKind;
use kube::discovery::ApiResource;
use serde_json::{Value, json};

use crate::fake_agents::FakeAgents;
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

async fn create_class(world: &OperatorWorld, expands: bool) -> String {
    let name = format!("{}-{}", world.namespace, if expands { "grows" } else { "stays" });
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": "test.invalid/none", "allowVolumeExpansion": expands});
    let class: DynamicObject = serde_json::from_value(class).unwrap();
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("storage.k8s.io", "v1", "StorageClass"));
    let api: Api<DynamicObject> = Api::all_with(world.calls.client().clone(), &kind);
    api.create(&PostParams::default(), &class).await.unwrap();
    name
}

/// Marks all claims as bound, as a provisioner would, because the API server lets only bound claims grow.
async fn bind_claims(world: &OperatorWorld) {
    for claim in world.all(&world::CLAIM).await {
        let name = claim["metadata"]["name"].as_str().unwrap();
        let bound = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
        world.merge_status(&world::CLAIM, name, &bound).await.unwrap();
    }
}

fn requested(object: &Value) -> &Value {
    &object["spec"]["resources"]["requests"]["storage"]
}

#[tokio::test]
async fn k13_growing_volumes_replaces_the_stateful_set_and_no_pod() {
    let world = OperatorWorld::new("grows").await;
    let operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    let class = create_class(&world, true).await;
    let storage = json!({"size": "1Gi", "storageClass": class});
    world.create("pg", json!({"storage": storage, "instances": 2})).await;
    world.wait_until_healthy("pg").await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    bind_claims(&world).await;
    let before = world.pod_uids("pg").await;
    let set = world.get(&world::STATEFUL_SET, "pg").await.unwrap();

    world.edit("pg", json!({"storage": {"size": "2Gi"}})).await;
    wait::until("claims and a claim template of the new size", async || {
        let claims = world.all(&world::CLAIM).await;
        let set = world.get(&world::STATEFUL_SET, "pg").await.unwrap_or_default();
        let template = requested(&set["spec"]["volumeClaimTemplates"][0]).clone();
        let sizes: Vec<Value> = claims.iter().map(requested).cloned().chain([template]).collect();
        if sizes.len() == 3 && sizes.iter().all(|size| size == "2Gi") { Ok(()) } else { Err(sizes) }
    })
    .await;
    world.wait_until_healthy("pg").await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    let now = world.get(&world::STATEFUL_SET, "pg").await.unwrap();
    assert_ne!(now["metadata"]["uid"], set["metadata"]["uid"], "a claim template cannot change in place");
    assert_eq!(world.pod_uids("pg").await, before, "no pod was replaced");
    for pod in world.pods("pg").await {
        let owner = pod.owner_references().first().map(|owner| owner.uid.clone());
        assert_eq!(owner.as_deref(), now["metadata"]["uid"].as_str(), "and the new one has taken them over");
    }
}

#[tokio::test]
async fn a_class_that_does_not_allow_growth_is_reported() {
    let world = OperatorWorld::new("stays").await;
    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    let class = create_class(&world, false).await;
    let storage = json!({"size": "1Gi", "storageClass": class});
    world.create("pg", json!({"storage": storage, "instances": 1})).await;
    world.wait_until_healthy("pg").await;
    bind_claims(&world).await;
    let before = world.pod_uids("pg").await;
    world.edit("pg", json!({"storage": {"size": "2Gi"}})).await;
    let refusal = ["ObjectRefused", "storage.size", "allowVolumeExpansion"];
    world.wait_for_condition("pg", "SpecValid", "False", &refusal).await;
    assert_eq!(world.condition("pg", "Ready").await.0, "True", "the cluster goes on");
    assert_eq!(world.pod_uids("pg").await, before);
    // First wait until the operator has replaced the StatefulSet to update the claim template. Then delete
    // the StatefulSet: the operator must recreate it despite the refusal.
    let set = wait::until("a claim template of the new size", async || {
        let set = world.get(&world::STATEFUL_SET, "pg").await.unwrap_or_default();
        let size = requested(&set["spec"]["volumeClaimTemplates"][0]).clone();
        if size == "2Gi" { Ok(set) } else { Err(size) }
    })
    .await;
    world.delete(&world::STATEFUL_SET, "pg").await;
    let old = set["metadata"]["uid"].as_str().map(str::to_owned);
    world.wait_for_replacement(&world::STATEFUL_SET, "pg", old).await;
    world.wait_for_condition("pg", "SpecValid", "False", &refusal).await;
}

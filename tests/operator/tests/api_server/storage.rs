//! To grow volumes, the operator patches the PersistentVolumeClaims and recreates the StatefulSet without
//! stopping its pods. If the storage class does not allow expansion, a condition says so (K13).
//!
//! These tests fail if the pods are deleted with the StatefulSet, or if the claim template keeps its old
//! size. They also fail if the operator only logs that the API server refused to grow a claim.

use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject, PostParams};
use kube::core::GroupVersionKind;
use kube::discovery::ApiResource;
use operator::dereference::claims::is_requested_by_operator;
use serde_json::{Value, json};

use crate::corrections::mark_unschedulable;
use crate::fake_agents::FakeAgents;
use crate::fixtures::healthy_cluster;
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

pub(crate) async fn create_class(world: &OperatorWorld, expands: bool) -> String {
    let name = format!("{}-{}", world.namespace, if expands { "grows" } else { "stays" });
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": "test.invalid/none", "allowVolumeExpansion": expands});
    let class: DynamicObject = serde_json::from_value(class).unwrap();
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("storage.k8s.io", "v1", "StorageClass"));
    let api: Api<DynamicObject> = Api::all_with(world.calls.client().clone(), &kind);
    api.create(&PostParams::default(), &class).await.unwrap();
    name
}

/// Gives every claim a volume of this size, as a provisioner would. Nothing ever mounts these volumes.
pub(crate) async fn bind_claims(world: &OperatorWorld, size: &str) {
    let volumes = Api::<PersistentVolume>::all(world.calls.client().clone());
    for claim in world.all(&world::CLAIM).await {
        let (name, uid) = (claim["metadata"]["name"].as_str().unwrap(), &claim["metadata"]["uid"]);
        let volume = json!({"metadata": {"name": uid}, "spec": {
            "capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": claim["spec"]["storageClassName"],
            "csi": {"driver": "test.invalid", "volumeHandle": uid},
            "claimRef": {"namespace": world.namespace, "name": name, "uid": uid},
        }});
        volumes.create(&PostParams::default(), &serde_json::from_value(volume).unwrap()).await.unwrap();
        wait::until("a bound claim", async || {
            let status = world.get(&world::CLAIM, name).await.unwrap_or_default()["status"].clone();
            if status["phase"] == "Bound" { Ok(()) } else { Err(status) }
        })
        .await;
    }
}

fn requested(object: &Value) -> &Value {
    &object["spec"]["resources"]["requests"]["storage"]
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k13_growing_volumes_replaces_the_stateful_set_and_no_pod() {
    let world = OperatorWorld::new("grows").await;
    let operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    let class = create_class(&world, true).await;
    let storage = json!({"size": "1Gi", "storageClass": class});
    world
        .create("pg", json!({"storage": storage, "instances": 2, "durability": {"whenShort": "continue"}}))
        .await;
    world.wait_until_healthy("pg").await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    bind_claims(&world, "1Gi").await;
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
    for claim in world.all(&world::CLAIM).await {
        assert!(is_requested_by_operator(&serde_json::from_value(claim).unwrap()));
    }
    for pod in world.pods("pg").await {
        let owner = pod.owner_references().first().map(|owner| owner.uid.clone());
        assert_eq!(owner.as_deref(), now["metadata"]["uid"].as_str(), "and the new one has taken them over");
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_class_that_does_not_allow_growth_is_reported() {
    let world = OperatorWorld::new("stays").await;
    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    let class = create_class(&world, false).await;
    let storage = json!({"size": "1Gi", "storageClass": class});
    world.create("pg", json!({"storage": storage, "instances": 1})).await;
    world.wait_until_healthy("pg").await;
    bind_claims(&world, "1Gi").await;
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

    world.edit("pg", json!({"storage": {"size": "1Gi"}})).await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    wait_for_template(&world, "pg", "1Gi").await;
}

async fn wait_for_template(world: &OperatorWorld, set: &str, wanted: &str) {
    wait::until(&format!("a claim template of {wanted}"), async || {
        let set = world.get(&world::STATEFUL_SET, set).await.unwrap_or_default();
        let size = requested(&set["spec"]["volumeClaimTemplates"][0]).clone();
        if size == wanted { Ok(()) } else { Err(size) }
    })
    .await;
}

/// Waits until the claim asks for this size, and returns it.
async fn wait_for_claim(world: &OperatorWorld, name: &str, wanted: &str) -> Value {
    wait::until(&format!("{name} of {wanted}"), async || {
        let claim = world.get(&world::CLAIM, name).await.unwrap_or_default();
        if requested(&claim) == wanted { Ok(claim) } else { Err(claim) }
    })
    .await
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_smaller_size_shrinks_nothing_and_new_volumes_are_as_large_as_the_others() {
    let (world, _operator, _agents) =
        healthy_cluster("smaller", json!({"storage": {"size": "1Gi"}, "instances": 1})).await;
    bind_claims(&world, "1Gi").await;
    world
        .edit(
            "pg",
            json!({"storage": {"size": "512Mi"}, "instances": 2, "durability": {"whenShort": "continue"}}),
        )
        .await;
    world.wait_for_condition("pg", "SpecValid", "True", &["volumes do not shrink", "1Gi"]).await;
    for claim in ["pgdata-pg-0", "pgdata-pg-1"] {
        wait_for_claim(&world, claim, "1Gi").await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_claim_of_a_size_that_was_taken_back_is_made_anew() {
    let (world, _operator, agents) =
        healthy_cluster("withdrawn", json!({"storage": {"size": "1Gi"}, "instances": 1})).await;
    drop(agents);
    bind_claims(&world, "1Gi").await;
    let first = world.object_uid(&world::CLAIM, "pgdata-pg-0").await;
    world
        .edit(
            "pg",
            json!({"storage": {"size": "1000Gi"}, "instances": 2, "durability": {"whenShort": "continue"}}),
        )
        .await;
    wait_for_claim(&world, "pgdata-pg-1", "1000Gi").await;
    world.wait_for_object(&world::POD, "pg-1").await;
    mark_unschedulable(&world, "pg-1").await.unwrap();
    // Timestamps have whole seconds, so only after this pause is a new StatefulSet younger than the claim.
    tokio::time::sleep(Duration::from_millis(1100)).await;

    world.edit("pg", json!({"storage": {"size": "1Gi"}})).await;
    wait_for_claim(&world, "pgdata-pg-1", "1Gi").await;
    assert_eq!(world.object_uid(&world::CLAIM, "pgdata-pg-0").await, first);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_mistakes_in_the_backup_volume_can_be_taken_back() {
    const CLAIM: &str = "backups-pg-repository-0";
    let backup = |size: &str, class: &str| json!({"repositories": [{"name": "local", "volume": {"size": size, "storageClass": class}}]});
    let spec = json!({"storage": {"size": "1Gi"}, "instances": 1, "backup": backup("1000Gi", "no-such")});
    let (world, _operator, _agents) = healthy_cluster("backup-volume", spec).await;
    let class = create_class(&world, false).await;
    wait_for_claim(&world, CLAIM, "1000Gi").await;
    world.edit("pg", json!({"backup": backup("1Gi", &class)})).await;
    let claim = wait_for_claim(&world, CLAIM, "1Gi").await;
    assert_eq!(claim["spec"]["storageClassName"], class);
    bind_claims(&world, "1Gi").await;

    for (size, class, words) in [
        ("1000Gi", class.as_str(), ["backup.repositories.volume.size", "write 1Gi again"]),
        ("1Gi", "other", ["backup.repositories.volume.storageClass", class.as_str()]),
    ] {
        world.edit("pg", json!({"backup": backup(size, class)})).await;
        world.wait_for_condition("pg", "SpecValid", "False", &words).await;
    }
    world.edit("pg", json!({"backup": backup("512Mi", &class)})).await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    wait_for_template(&world, "pg-repository", "1Gi").await;
    assert_eq!(wait_for_claim(&world, CLAIM, "1Gi").await["metadata"]["uid"], claim["metadata"]["uid"]);
}

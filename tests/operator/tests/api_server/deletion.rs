//! Tests the deletion of a cluster. Pods stop first, while the objects that they need still exist. With
//! `deletionPolicy: Retain`, the volumes, the record and the credentials stay, and a new cluster of the same
//! name adopts them. Objects that do not belong to the cluster are never deleted (K15).
//!
//! Fails if a Secret or the record is deleted while a pod still exists, or if a retained object has an owner.

use std::time::Duration;

use api::names;
use kube::ResourceExt as _;
use kubernetes::record::RecordRead;
use serde_json::{Value, json};

use crate::fake_agents::FakeAgents;
use crate::fixtures::{settled_cluster, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

async fn cluster_with_policy(name: &str, policy: &str) -> (OperatorWorld, TestOperator, FakeAgents) {
    let spec = json!({"storage": {"size": "1Gi"}, "instances": 2, "durability": {"whenShort": "continue"}, "deletionPolicy": policy});
    settled_cluster(name, spec, 500).await
}

/// Adds or removes a finalizer, to simulate a pod that stops slowly.
async fn hold_pod(world: &OperatorWorld, pod: &str, slow: bool) {
    let finalizers = if slow { json!(["tests.matriarch.dev/slow"]) } else { Value::Null };
    world.merge(&world::POD, pod, &json!({"metadata": {"finalizers": finalizers}})).await;
}

async fn credentials(world: &OperatorWorld) -> Vec<Option<Value>> {
    let mut values = Vec::new();
    for (name, key) in [("pg-app", "password"), ("pg-superuser", "password"), ("pg-ca", "ca.key")] {
        values.push(world.get(&world::SECRET, name).await.map(|secret| secret["data"][key].clone()));
    }
    values
}

async fn is_alive(world: &OperatorWorld, kind: &world::ResourceKind, name: &str) -> bool {
    world.get(kind, name).await.is_some_and(|there| there["metadata"]["deletionTimestamp"].is_null())
}

/// Asserts that the members still have every object that they need for a clean stop.
async fn assert_needed_objects_exist(world: &OperatorWorld) {
    for (kind, name) in [
        (world::LEASE, names::lease("pg")),
        (world::ROLE, names::member_role("pg")),
        (world::ROLE_BINDING, names::member_role("pg")),
        (world::SERVICE_ACCOUNT, names::member_role("pg")),
        (world::CONFIG_MAP, names::settings("pg")),
        (world::SECRET, names::superuser_secret("pg")),
        (world::SECRET, names::peer_secret("pg")),
        (world::SECRET, names::client_secret("pg")),
        (world::SECRET, names::ca_secret("pg")),
        (world::SLICE, "pg-pgwrite-ipv4".to_owned()),
        (world::CLAIM, "pgdata-pg-0".to_owned()),
        (world::CLAIM, "pgdata-pg-1".to_owned()),
    ] {
        assert!(is_alive(world, &kind, &name).await, "{} {name} is there while a member stops", kind.kind);
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k15_pods_stop_before_anything_that_they_need_goes() {
    for policy in ["Delete", "Retain"] {
        let (world, operator, _agents) = cluster_with_policy("order", policy).await;
        hold_pod(&world, "pg-1", true).await;
        world.delete(&world::CLUSTER, "pg").await;
        wait::until("a member that stops", async || {
            let pods = world.pods("pg").await;
            let stopping = pods.iter().all(|pod| pod.metadata.deletion_timestamp.is_some());
            let names: Vec<String> = pods.iter().map(kube::ResourceExt::name_any).collect();
            if stopping && names == ["pg-1"] { Ok(()) } else { Err((names, stopping)) }
        })
        .await;
        // Watch for 6 s, so that the operator reconciles again meanwhile. Its requeue interval is 5 s.
        wait::always(Duration::from_secs(6), "a cluster that waits", async || {
            world.get(&world::CLUSTER, "pg").await.map(drop).ok_or("gone")
        })
        .await;
        assert_needed_objects_exist(&world).await;
        world.wait_for_condition("pg", "Ready", "False", &["Deleting", "the pods pg-1;"]).await;
        hold_pod(&world, "pg-1", false).await;
        world.wait_until_gone(&world::CLUSTER, "pg").await;
        let kept = policy == "Retain";
        for (kind, name) in [
            (world::LEASE, "pg"),
            (world::SECRET, "pg-ca"),
            (world::SECRET, "pg-superuser"),
            (world::SECRET, "pg-app"),
            (world::CLAIM, "pgdata-pg-0"),
            (world::CLAIM, "pgdata-pg-1"),
        ] {
            assert_eq!(is_alive(&world, &kind, name).await, kept, "{policy}: {} {name}", kind.kind);
        }
        // A write is recorded with its response, which can arrive after the test has seen the cluster go.
        let writes = wait::until("the recorded removal of the finalizer", async || {
            let writes: Vec<String> =
                operator.traffic.writes().iter().map(crate::traffic::RecordedWrite::summary).collect();
            let mut of_deletion = writes.iter().skip_while(|write| *write != "DELETE statefulsets/pg");
            let is_recorded = of_deletion.any(|write| write == "PATCH postgresclusters/pg");
            if is_recorded { Ok(writes) } else { Err(writes) }
        })
        .await;
        let position = |what: &str| writes.iter().position(|write| write == what);
        let set = position("DELETE statefulsets/pg").expect("the StatefulSet goes");
        assert_eq!(
            writes.last().map(String::as_str),
            Some("PATCH postgresclusters/pg"),
            "the finalizer last"
        );
        if policy == "Delete" {
            let claim = position("DELETE persistentvolumeclaims/pgdata-pg-0").unwrap();
            let lease = position("DELETE leases/pg").unwrap();
            assert!(set < claim && claim < lease, "volumes before the record: {writes:?}");
        }
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k15_what_was_retained_is_adopted() {
    let (world, _operator, agents) = cluster_with_policy("adopt", "Retain").await;
    let first = world.cluster("pg").await;
    let kept = credentials(&world).await;
    let RecordRead::Known(was) = world.record("pg").await else { panic!("no record") };
    drop(agents);
    world.delete(&world::CLUSTER, "pg").await;
    world.wait_until_gone(&world::CLUSTER, "pg").await;

    let _agents = FakeAgents::start(&world, "pg");
    let second = world.create("pg", spec_with_instances(2)).await;
    assert_ne!(first.uid(), second.uid());
    let second = world.wait_until_healthy("pg").await;
    let RecordRead::Known(is) = world.record("pg").await else { panic!("no record") };
    assert_eq!(is.record().cluster_uid, was.record().cluster_uid);
    assert_eq!(is.record().system_identifier, was.record().system_identifier);
    assert_eq!(is.lease_uid(), was.lease_uid(), "the record itself");
    assert_eq!(is.record().epoch.0, was.record().epoch.0 + 1);
    assert_eq!(credentials(&world).await, kept);
    assert_eq!(second.status.unwrap().operator.system_identifier.as_deref(), Some("7000000000000000001"));
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k15_volumes_without_a_record_are_reported_and_not_initialized() {
    let (world, _operator, agents) = cluster_with_policy("norecord", "Retain").await;
    drop(agents);
    world.delete(&world::CLUSTER, "pg").await;
    world.wait_until_gone(&world::CLUSTER, "pg").await;
    world.delete(&world::LEASE, "pg").await;
    world.create("pg", spec_with_instances(2)).await;
    world.wait_for_condition("pg", "Ready", "False", &["RecordLost", "nothing is initialised"]).await;
    assert_eq!(world.status("pg").await.operator.phase, Some(api::Phase::NoMaster));
    world.assert_record_stays_missing("pg", Duration::from_secs(6)).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn foreign_claims_and_finalizers_stay() {
    let (world, _operator, _agents) = cluster_with_policy("others", "Delete").await;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "pgdata-pg-9"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    world.create_object(&world::CLAIM, claim).await;
    let finalizers = json!({"metadata": {"finalizers": [names::FINALIZER, "tests.matriarch.dev/other"]}});
    world.merge(&world::CLUSTER, "pg", &finalizers).await;
    world.delete(&world::CLUSTER, "pg").await;
    wait::until("only the other finalizer", async || {
        let there = world.get(&world::CLUSTER, "pg").await.unwrap();
        let left = there["metadata"]["finalizers"].clone();
        if left == json!(["tests.matriarch.dev/other"]) { Ok(()) } else { Err(left) }
    })
    .await;
    assert!(world.get(&world::CLAIM, "pgdata-pg-9").await.is_some(), "a claim without our label");
    world.merge(&world::CLUSTER, "pg", &json!({"metadata": {"finalizers": null}})).await;
    world.wait_until_gone(&world::CLUSTER, "pg").await;
}

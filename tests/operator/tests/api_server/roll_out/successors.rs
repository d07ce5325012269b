//! Tests what becomes of ready pods when an object that they depend on vanishes.

use std::time::Duration;

use api::names;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use kube::api::{Api, DeleteParams, PostParams};
use serde_json::json;

use crate::fake_agents::FakeAgents;
use crate::fixtures::{healthy_cluster, spec_with_instances};
use crate::wait;
use crate::world::{self, OperatorWorld};

async fn assert_pod_is_kept(world: &OperatorWorld, uid: Option<&String>, cause: &str) {
    world.wait_for_condition("pg", "Degraded", "True", &["ReplacementBlocked", cause]).await;
    world.wait_for_condition("pg", "Progressing", "True", &["pg-0 is not replaced", cause]).await;
    assert_eq!(world.object_uid(&world::POD, "pg-0").await.as_ref(), uid);
}

async fn single_member_with(world: &OperatorWorld, edit: serde_json::Value) -> Option<String> {
    let first = world.object_uid(&world::POD, "pg-0").await;
    world.edit("pg", edit).await;
    world.wait_for_replacement(&world::POD, "pg-0", first).await;
    world.wait_until_healthy("pg").await;
    world.object_uid(&world::POD, "pg-0").await
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_ready_pod_stays_while_its_config_map_or_a_key_is_missing() {
    let (world, _operator, _agents) = healthy_cluster("vanished", spec_with_instances(1)).await;
    let map = |key: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "ldap"}, "data": {key: ""}});
    world.create_object(&world::CONFIG_MAP, map("ca.crt")).await;
    let pod = json!({
        "imagePullSecrets": [{"name": "absent"}],
        "volumes": [{"name": "ldap", "configMap": {"name": "ldap", "items": [{"key": "ca.crt", "path": "ca"}]}}],
        "containers": [{"name": "postgres", "volumeMounts": [{"name": "ldap", "mountPath": "/etc/ldap"}],
            "envFrom": [{"secretRef": {"name": "absent", "optional": true}}]}],
    });
    let uid = single_member_with(&world, json!({"podTemplate": {"spec": pod}})).await;

    world.delete(&world::CONFIG_MAP, "ldap").await;
    let restart = json!({"metadata": {"annotations": {names::labels::RESTARTED_AT: "now"}}});
    world.merge(&world::CLUSTER, "pg", &restart).await;
    assert_pod_is_kept(&world, uid.as_ref(), "the ConfigMap ldap").await;
    assert_eq!(
        world.status("pg").await.operator.requests["restarted-at"].state,
        api::requests::RequestState::Waiting
    );
    world.create_object(&world::CONFIG_MAP, map("other")).await;
    assert_pod_is_kept(&world, uid.as_ref(), "the key ca.crt").await;
    world.merge(&world::CONFIG_MAP, "ldap", &map("ca.crt")).await;
    world.wait_for_replacement(&world::POD, "pg-0", uid).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_ready_pod_stays_while_kubernetes_refuses_its_unchanged_template() {
    let (world, _operator, _agents) = healthy_cluster("priority", spec_with_instances(1)).await;
    let classes = Api::<PriorityClass>::all(world.calls.client().clone());
    let name = &world.namespace;
    let class = serde_json::from_value(json!({"metadata": {"name": name}, "value": 1})).unwrap();
    classes.create(&PostParams::default(), &class).await.unwrap();
    let uid = single_member_with(&world, json!({"scheduling": {"priorityClassName": name}})).await;

    classes.delete(name, &DeleteParams::default()).await.unwrap();
    let annotations = json!({"kubectl.kubernetes.io/restartedAt": jiff::Timestamp::now().to_string()});
    let restart = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
    world.merge(&world::STATEFUL_SET, "pg", &restart).await;
    assert_pod_is_kept(&world, uid.as_ref(), "no PriorityClass").await;
    classes.create(&PostParams::default(), &class).await.unwrap();
    world.wait_for_replacement(&world::POD, "pg-0", uid).await;
    classes.delete(name, &DeleteParams::default()).await.unwrap();
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_new_service_account_brings_new_pods_and_the_leader_waits_for_its_standby() {
    let (world, _operator, agents) = healthy_cluster("account", spec_with_instances(2)).await;
    let before = world.pod_uids("pg").await;
    // Agents without a token write nothing. The pods must also be clearly older than the next account.
    drop(agents);
    tokio::time::sleep(Duration::from_secs(3)).await;
    world.delete(&world::SERVICE_ACCOUNT, &names::member_role("pg")).await;
    world.wait_for_replacement(&world::POD, "pg-1", before[1].clone()).await;
    world.wait_for_condition("pg", "Progressing", "True", &["once pg-1 is ready"]).await;
    assert_eq!(world.status("pg").await.operator.phase, Some(api::Phase::Degraded));
    assert_eq!(world.object_uid(&world::POD, "pg-0").await, before[0]);

    let _agents = FakeAgents::start(&world, "pg");
    world.wait_for_replacement(&world::POD, "pg-0", before[0].clone()).await;
    world.wait_until_healthy("pg").await;
    let after = world.pod_uids("pg").await;
    wait::always(Duration::from_secs(1), "pods that stay", async || {
        let now = world.pod_uids("pg").await;
        if now == after { Ok(()) } else { Err(now) }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_the_pods_of_a_running_or_stopped_cluster_are_checked_on_request() {
    let (world, _operator, _agents) = healthy_cluster("pod-check", spec_with_instances(1)).await;
    let classes = Api::<PriorityClass>::all(world.calls.client().clone());
    let name = &world.namespace;
    let class = serde_json::from_value(json!({"metadata": {"name": name}, "value": 1})).unwrap();
    classes.create(&PostParams::default(), &class).await.unwrap();
    single_member_with(&world, json!({"scheduling": {"priorityClassName": name}})).await;
    let ask = async |request: &str| {
        let question = json!({"metadata": {"annotations": {names::labels::CHECK_PODS: request}}});
        world.merge(&world::CLUSTER, "pg", &question).await;
        wait::until("the operator's answer", async || {
            let check = world.status("pg").await.operator.pod_check.unwrap_or_default();
            if check.request == request { Ok(check.obstacle) } else { Err(check) }
        })
        .await
    };
    assert_eq!(ask("healthy").await, None);
    classes.delete(name, &DeleteParams::default()).await.unwrap();
    assert!(ask("running").await.unwrap().contains("no PriorityClass"));
    world.edit("pg", json!({"instances": 0})).await;
    world.wait_for_condition("pg", "Ready", "False", &["Stopped"]).await;
    assert!(ask("stopped").await.unwrap().contains("no PriorityClass"));
}

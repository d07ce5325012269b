//! `spec.commonMetadata` satisfies an admission policy that demands a label, and its changes replace no pod.

use std::time::Duration;

use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, PostParams};
use kubernetes::FieldManager;
use serde_json::{Value, from_value, json};

use crate::fake_agents::FakeAgents;
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{CLUSTER, DEPLOYMENT, KINDS, OperatorWorld, POD, STATEFUL_SET};

/// Refuses to create `resources` without the label `team` in the test's namespace.
async fn demand_label(world: &OperatorWorld, resources: &str) {
    let (name, client, params) = (&world.namespace, world.calls.client(), PostParams::default());
    let rule = |resources: &[&str]| {
        json!([{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"],
        "resources": resources, "scope": "Namespaced"}])
    };
    let policy: ValidatingAdmissionPolicy = from_value(json!({"metadata": {"name": name}, "spec": {
        "matchConstraints": {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}},
            "resourceRules": rule(&[resources]),
            "excludeResourceRules": rule(&["events", "postgresclusters"]),
        },
        "validations": [{"expression": "'team' in object.metadata.?labels.orValue({})", "message": "name a team"}],
    }}))
    .unwrap();
    Api::all(client.clone()).create(&params, &policy).await.unwrap();
    let binding =
        json!({"metadata": {"name": name}, "spec": {"policyName": name, "validationActions": ["Deny"]}});
    let binding: ValidatingAdmissionPolicyBinding = from_value(binding).unwrap();
    Api::all(client.clone()).create(&params, &binding).await.unwrap();
    let pod: Pod = from_value(json!({"metadata": {"name": "plain", "namespace": name},
        "spec": {"containers": [{"name": "a", "image": "a"}]}}))
    .unwrap();
    wait::until("the policy", async || {
        match world.calls.create_dry_run(FieldManager::OPERATOR, &pod).await {
            Err(error) if error.message().contains("name a team") => Ok(()),
            other => Err(other.map(drop)),
        }
    })
    .await;
}

/// One member, one proxy and one backup server.
fn spec(common: &Value) -> Value {
    json!({"storage": {"size": "1Gi"}, "instances": 1, "proxy": {"replicas": 1}, "commonMetadata": common,
        "backup": {"repositories": [{"name": "main", "volume": {"size": "1Gi"}}]}})
}

async fn wait_for_three_pods(world: &OperatorWorld) -> Vec<Value> {
    wait::until("three pods", async || {
        let pods = world.all(&POD).await;
        let all = |field: &str| pods.iter().map(|pod| pod["metadata"][field].clone()).collect::<Vec<_>>();
        if pods.len() == 3 { Ok(all("uid")) } else { Err(all("name")) }
    })
    .await
}

async fn wait_for_metadata(world: &OperatorWorld, team: &str, contact: Option<&str>) {
    for kind in KINDS.iter().chain([&DEPLOYMENT]).filter(|kind| **kind != CLUSTER) {
        wait::until(&format!("the metadata of each {}", kind.kind), async || {
            let all = world.all(kind).await;
            let wrong = all.iter().map(|object| &object["metadata"]).find(|it| {
                let manager = it["labels"]["endpointslice.kubernetes.io/managed-by"].as_str();
                let is_ours = it["name"].as_str().unwrap().contains("pg")
                    && manager.is_none_or(|by| by == api::MANAGED_BY);
                is_ours && (it["labels"]["team"] != team || it["annotations"]["contact"].as_str() != contact)
            });
            wrong.cloned().map_or(Ok(()), Err)
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_all_objects_are_created_with_it_and_follow_its_changes() {
    let world = OperatorWorld::new("labels").await;
    demand_label(&world, "*").await;
    let operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", spec(&json!({"labels": {"team": "shop"}, "annotations": {"contact": "Ann"}}))).await;
    world.wait_until_healthy("pg").await;
    let pods = wait_for_three_pods(&world).await;
    wait_for_metadata(&world, "shop", Some("Ann")).await;

    let old = world.object_uid(&STATEFUL_SET, "pg").await;
    world.edit("pg", json!({"commonMetadata": {"labels": {"team": "sales"}, "annotations": null}})).await;
    world.wait_for_replacement(&STATEFUL_SET, "pg", old).await;
    wait_for_metadata(&world, "sales", None).await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    assert_eq!(wait_for_three_pods(&world).await, pods);
    let team = |template: &Value| template["metadata"]["labels"]["team"].clone();
    let members = world.get(&STATEFUL_SET, "pg").await.unwrap();
    assert_eq!(team(&members["spec"]["template"]), "sales");
    assert_eq!(team(&members["spec"]["volumeClaimTemplates"][0]), "sales");
    assert_eq!(team(&world.get(&STATEFUL_SET, "pg-repository").await.unwrap()["spec"]["template"]), "shop");

    world.edit("pg", json!({"proxy": {"holdTimeout": "17s"}})).await;
    world.wait_until_healthy("pg").await;
    assert_eq!(team(&world.get(&DEPLOYMENT, "pg-pgproxy").await.unwrap()["spec"]["template"]), "sales");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_forgotten_label_can_be_added_and_a_needed_one_stays_in_the_template() {
    let world = OperatorWorld::new("late-labels").await;
    demand_label(&world, "pods").await;
    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", spec(&json!({}))).await;
    world.wait_for_object(&STATEFUL_SET, "pg").await;
    world.edit("pg", json!({"commonMetadata": {"labels": {"team": "shop"}}})).await;
    wait_for_three_pods(&world).await;
    world.wait_until_healthy("pg").await;

    world.edit("pg", json!({"commonMetadata": null})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["name a team"]).await;
    let members = world.get(&STATEFUL_SET, "pg").await.unwrap();
    assert_eq!(members["spec"]["template"]["metadata"]["labels"]["team"], "shop");
}

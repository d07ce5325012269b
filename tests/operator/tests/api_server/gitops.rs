//! Judges all four kinds with kstatus, the library of Helm and Flux, and with the manual's check for Argo CD.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use api::{databases::WantedObjects, names};
use k8s_openapi::api::core::v1::Secret;
use kubernetes::events::EventRecorder;
use operator::backups::reconcile_backups;
use operator::databases::{DatabasesContext, reconcile_resources};
use serde_json::{Value, json};

use crate::fake_agents::{FakeAgents, MISSING_IMAGE};
use crate::fixtures::{cluster_without_agents, minimal_spec};
use crate::operator_process::TestOperator;
use crate::world::{self, CLUSTER, IDENTITY, OperatorWorld, ResourceKind};
use crate::{backups, wait};

const ROLE: ResourceKind = ResourceKind { kind: "PostgresRole", plural: "postgresroles", ..CLUSTER };
const DATABASE: ResourceKind =
    ResourceKind { kind: "PostgresDatabase", plural: "postgresdatabases", ..CLUSTER };
const BACKUP: ResourceKind = ResourceKind { kind: "PostgresBackup", plural: "postgresbackups", ..CLUSTER };

// Each verdict has the word of kstatus, then that of Argo CD.
const WAITS: &str = "InProgress Progressing";
const DONE: &str = "Current Healthy";
const FAILED: &str = "Failed Degraded";

fn health_check() -> String {
    let page = fs::read_to_string(world::tree().join("docs/reference/gitops.md")).unwrap();
    let block = page.split("```").find_map(|block| block.strip_prefix("yaml")).unwrap();
    let data: Value = serde_yaml::from_str(block).unwrap();
    let checks: Value = serde_yaml::from_str(data["resource.customizations"].as_str().unwrap()).unwrap();
    checks["matriarch.dev/*"]["health.lua"].as_str().unwrap().to_owned()
}

async fn verdict(world: &OperatorWorld, kind: &ResourceKind, name: &str) -> String {
    let object = world.get(kind, name).await.unwrap().to_string();
    let judge = std::env::var_os("MATRIARCH_HEALTH_JUDGE").unwrap();
    let output = Command::new(judge).args([object, health_check()]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Waits while the cluster is in progress. The first other verdict counts, because a tool stops there.
async fn final_verdict(world: &OperatorWorld) -> String {
    wait::until_within(2 * wait::TIMEOUT, "a final verdict", async || {
        let seen = verdict(world, &CLUSTER, "pg").await;
        if seen == WAITS { Err(world.status("pg").await) } else { Ok(seen) }
    })
    .await
}

async fn create(world: &OperatorWorld, kind: &ResourceKind, name: &str, mut spec: Value) {
    spec["cluster"] = json!({"name": "pg"});
    let object = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": kind.kind,
        "metadata": {"name": name}, "spec": spec});
    world.create_object(kind, object).await;
    assert_eq!(verdict(world, kind, name).await, WAITS, "no operator has seen {name}");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_cluster_is_done_when_it_is_as_its_spec_says() {
    let world = OperatorWorld::new("health").await;
    world.create("pg", minimal_spec()).await;
    assert_eq!(verdict(&world, &CLUSTER, "pg").await, WAITS);
    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    assert_eq!(final_verdict(&world).await, DONE);
    assert_eq!(world.status("pg").await.operator.ready_instances, Some(3));

    world.edit("pg", json!({"podTemplate": {"spec": {"hostPID": true}}})).await;
    assert_eq!(final_verdict(&world).await, FAILED);
    world.edit("pg", json!({"podTemplate": null, "image": format!("registry.test/{MISSING_IMAGE}:1")})).await;
    assert_eq!(final_verdict(&world).await, FAILED);
    assert_eq!(world.condition("pg", "Stalled").await.1, "FirstMemberUnhealthy");

    let old = world.pod_uids("pg").await;
    world.edit("pg", json!({"image": "registry.test/postgres:17.7"})).await;
    assert_eq!(final_verdict(&world).await, DONE);
    assert_eq!(world.pod_uids("pg").await.iter().filter(|uid| !old.contains(uid)).count(), 3);

    world.edit("pg", json!({"instances": 0})).await;
    world.wait_for_condition("pg", "Ready", "False", &["Stopped"]).await;
    assert_eq!(verdict(&world, &CLUSTER, "pg").await, "InProgress Suspended");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn helm_waits_for_an_operator_that_is_late() {
    let (world, chart) = (OperatorWorld::new("helm-wait").await, tempfile::tempdir().unwrap());
    fs::write(chart.path().join("Chart.yaml"), "{apiVersion: v2, name: shop, version: 1.0.0}").unwrap();
    fs::create_dir(chart.path().join("templates")).unwrap();
    fs::copy(world::tree().join("examples/minimal.yaml"), chart.path().join("templates/pg.yaml")).unwrap();
    let install = async |timeout: &str| {
        let mut helm = Command::new(std::env::var_os("MATRIARCH_HELM").unwrap());
        helm.args(["upgrade", "--install", "--wait", "--timeout", timeout, "-n", &world.namespace, "shop"]);
        helm.arg(chart.path()).env("KUBECONFIG", std::env::var_os(world::KUBECONFIG).unwrap());
        tokio::task::spawn_blocking(move || helm.output()).await.unwrap().unwrap()
    };
    let early = install("5s").await;
    assert!(
        !early.status.success() && String::from_utf8_lossy(&early.stderr).contains("InProgress"),
        "{early:?}"
    );

    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    let later = install("60s").await;
    assert!(later.status.success(), "{later:?}");
    assert_eq!(world.status("pg").await.operator.ready_instances, Some(3));
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn roles_and_databases_are_done_when_the_leader_has_made_them() {
    let (world, _operator) = cluster_without_agents("health-roles").await;
    let calls = world.as_user(IDENTITY).await.calls;
    let context = DatabasesContext::new(calls.clone(), EventRecorder::new(calls, "operator", "test"));
    create(&world, &ROLE, "shop", json!({})).await;
    create(&world, &DATABASE, "shop", json!({"owner": "shop"})).await;
    // The cluster has a role of this name already.
    create(&world, &ROLE, "app", json!({})).await;
    let reconcile = async || {
        Box::pin(reconcile_resources(&context, &world.namespace, "pg", &BTreeSet::new())).await.unwrap();
        [verdict(&world, &ROLE, "shop").await, verdict(&world, &DATABASE, "shop").await]
    };
    assert_eq!(reconcile().await, [WAITS; 2]);
    assert_eq!(verdict(&world, &ROLE, "app").await, FAILED);

    wait::until("a role and a database", async || {
        let secret = world.api::<Secret>().get(&names::databases_secret("pg")).await.unwrap();
        let list: WantedObjects =
            serde_json::from_slice(&secret.data.unwrap()[names::DATABASES_KEY].0).unwrap();
        let marks = list.roles.iter().map(|it| &it.mark).chain(list.databases.iter().map(|it| &it.mark));
        let reports: Value = marks.map(|mark| json!({"uid": mark.uid, "digest": mark.digest})).collect();
        world.merge_status(&CLUSTER, "pg", &json!({"databases": reports})).await.unwrap();
        let seen = reconcile().await;
        if seen == [DONE; 2] { Ok(()) } else { Err(seen) }
    })
    .await;
    world.merge(&ROLE, "shop", &json!({"spec": {"secretTemplate": {"labels": {"team": "shop"}}}})).await;
    assert_eq!(verdict(&world, &ROLE, "shop").await, WAITS);
    assert_eq!(reconcile().await, [DONE; 2]);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_backup_is_done_or_has_failed_for_good() {
    let (world, operator) = cluster_without_agents("health-backups").await;
    operator.kill();
    let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
    world
        .edit(
            "pg",
            json!({"backup": {"repositories": [{"name": "main", "encryptionSecret": "key", "s3": s3}]}}),
        )
        .await;
    create(&world, &BACKUP, "good", json!({})).await;
    create(&world, &BACKUP, "bad", json!({})).await;
    let stored = json!({
        "name": "20261224-010000F", "type": "full", "startedAt": "2026-12-24T00:00:00Z", "duration": "90s",
        "restorableFrom": "2026-12-24T00:01:30Z", "size": 5000, "storedSize": 70,
        "request": world.object_uid(&BACKUP, "good").await,
    });
    let failed = json!({"request": world.object_uid(&BACKUP, "bad").await, "error": "disk full"});
    let context = backups::context(&world).await;
    for (repository, wanted) in [
        (json!({"name": "main"}), [WAITS, WAITS]),
        (json!({"name": "main", "backups": [stored], "failed": [failed]}), [DONE, FAILED]),
        (json!({"name": "main", "backups": []}), [DONE, FAILED]),
    ] {
        backups::report(&world, &json!({"clusterUid": "u", "repositories": [repository]})).await;
        Box::pin(reconcile_backups(&context, &world.namespace, "pg")).await.unwrap();
        assert_eq!([verdict(&world, &BACKUP, "good").await, verdict(&world, &BACKUP, "bad").await], wanted);
    }
}

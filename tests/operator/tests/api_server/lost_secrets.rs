//! A deleted Secret is never replaced silently, and the key of the backups is not replaced at all.

use serde_json::{Value, json};

use crate::adoption::wait_for_warning;
use crate::fake_agents::FakeAgents;
use crate::fixtures::{settled_cluster, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{CLAIM, CLUSTER, OperatorWorld, SECRET};

const KEY: &str = "pg-backup-key";

fn spec() -> Value {
    let mut spec = spec_with_instances(1);
    spec["backup"] = json!({"repositories": [{"name": "main", "volume": {"size": "1Gi"}}]});
    spec
}

fn spec_with_bucket() -> Value {
    let mut spec = spec_with_instances(1);
    let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
    spec["backup"] = json!({"repositories": [{"name": "main", "s3": s3}]});
    spec
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_no_key_is_generated_for_a_bucket_but_an_earlier_one_goes_on() {
    let world = OperatorWorld::new("bucket-key").await;
    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", spec_with_bucket()).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["encryptionSecret", "openssl rand"]).await;
    assert!(world.get(&SECRET, KEY).await.is_none(), "the operator has made up the only key");

    let labels = api::names::labels::of_cluster("pg");
    let key = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": KEY, "labels": labels},
        "stringData": {"passphrase": "of-an-earlier-release"}});
    world.create_object(&SECRET, key).await;
    for _ in 0..2 {
        world.delete(&CLUSTER, "pg").await;
        world.wait_until_gone(&CLUSTER, "pg").await;
        world.create("pg", spec_with_bucket()).await;
        world.wait_until_healthy("pg").await;
        world.wait_for_condition("pg", "SpecValid", "True", &["names no encryptionSecret"]).await;
    }

    world.delete(&SECRET, KEY).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["your saved key"]).await;
    wait_for_loss(&world).await;
}

async fn wait_for_loss(world: &OperatorWorld) {
    wait::until("the report of the loss", async || {
        let (_, reason, _) = world.condition("pg", "BackupHealthy").await;
        assert!(world.get(&SECRET, KEY).await.is_none(), "another key was made");
        if reason == "BackupKeyLost" { Ok(()) } else { Err(reason) }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_lost_backup_key_is_reported_and_can_be_put_back() {
    let (world, _operator, _agents) = settled_cluster("lost-key", spec(), 500).await;
    let saved = world.get(&SECRET, KEY).await.unwrap()["data"].clone();
    world.delete(&SECRET, KEY).await;
    wait_for_loss(&world).await;
    wait_for_warning(&world, "BackupKeyLost").await;

    // The volumes remember the key, and only backups wait for it.
    world.delete(&CLUSTER, "pg").await;
    world.wait_until_gone(&CLUSTER, "pg").await;
    world.create("pg", spec()).await;
    world.wait_until_healthy("pg").await;
    wait_for_loss(&world).await;

    let copy = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": KEY}, "data": saved});
    world.create_object(&SECRET, copy).await;
    let report = json!({"backup": {"clusterUid": "u", "repositories": [{"name": "main", "backups": []}]}});
    world.merge_status(&CLUSTER, "pg", &report).await.unwrap();
    world.wait_for_condition("pg", "BackupHealthy", "False", &["FirstBackup"]).await;
    assert_eq!(world.get(&SECRET, KEY).await.unwrap()["data"], saved);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_backup_key_that_an_older_operator_made_is_not_replaced() {
    let (world, operator, _agents) = settled_cluster("older-key", spec(), 500).await;
    operator.kill();
    let no_note = json!({"metadata": {"annotations": {"matriarch.dev/backup-key": null}}});
    world.merge(&CLAIM, &api::names::data_claim("pg-0"), &no_note).await;
    let report = json!({"backup": {"clusterUid": "u", "repositories": [{"name": "main", "backups": []}]}});
    world.merge_status(&CLUSTER, "pg", &report).await.unwrap();
    world.delete(&SECRET, KEY).await;
    let _operator = TestOperator::start(&world).await;
    wait_for_loss(&world).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_new_password_for_existing_data_gets_a_warning() {
    let (world, _operator, _agents) = settled_cluster("lost-password", spec_with_instances(1), 500).await;
    world.delete(&SECRET, "pg-app").await;
    wait_for_warning(&world, "SecretReplaced").await;
}

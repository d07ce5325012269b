//! Passwords in Secrets that another controller owns. The operator never writes to these, and their faults hold
//! back nothing else.

use serde_json::{Value, json};

use super::{SERVER, age, authority, entry, wait_for_renewal};
use crate::fake_agents::FakeAgents;
use crate::fixtures::{assert_refused, settled_cluster, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{CLUSTER, OperatorWorld, POD, SECRET, STATEFUL_SET};

/// The owner exists, because the garbage collector would otherwise delete its Secrets.
async fn foreign_owner(world: &OperatorWorld) -> Value {
    world
        .create_object(&SECRET, json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "vault"}}))
        .await;
    let uid = world.object_uid(&SECRET, "vault").await;
    json!([{"apiVersion": "v1", "kind": "Secret", "name": "vault", "uid": uid, "controller": true}])
}

async fn create_owned(world: &OperatorWorld, owner: &Value, name: &str, entries: Value) -> Option<Value> {
    let metadata = json!({"name": name, "ownerReferences": owner});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": entries});
    world.create_object(&SECRET, secret).await;
    world.get(&SECRET, name).await
}

async fn wait_for_entry(world: &OperatorWorld, secret: &str, key: &str, fits: impl Fn(&str) -> bool) {
    world.wait_for_object(&SECRET, secret).await;
    wait::until(key, async || Some(entry(world, secret, key).await).filter(|it| fits(it)).ok_or(secret))
        .await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_own_passwords_come_early_come_late_change_and_vanish() {
    let world = OperatorWorld::new("own-passwords").await;
    let owner = foreign_owner(&world).await;
    let admin = create_owned(&world, &owner, "admin", json!({"password": "early"})).await;
    let _operator = TestOperator::start(&world).await;
    let mut spec = spec_with_instances(1);
    spec["appPasswordSecret"] = json!({"name": "shop", "key": "own"});
    spec["superuserPasswordSecret"] = json!({"name": "admin"});
    spec["deletionPolicy"] = json!("Delete");
    world.create("pg", spec).await;
    world.wait_for_condition("pg", "Reconciling", "True", &["there is no Secret shop"]).await;
    world.wait_for_object(&POD, "pg-0").await;
    assert_eq!(entry(&world, "pg-superuser", "password").await, "early");
    assert!(world.get(&SECRET, SERVER).await.is_some() && world.get(&SECRET, "pg-app").await.is_none());

    create_owned(&world, &owner, "shop", json!({"own": "late"})).await;
    wait_for_entry(&world, "pg-app", "password", |it| it == "late").await;
    let _agents = FakeAgents::start(&world, "pg");
    world.wait_until_healthy("pg").await;
    let pods = world.pod_uids("pg").await;

    world.merge(&SECRET, "shop", &json!({"stringData": {"own": "changed"}})).await;
    // Any event spares the test the minute after which the operator reads the Secret again.
    world.merge(&CLUSTER, "pg", &json!({"metadata": {"annotations": {"note": "a"}}})).await;
    wait_for_entry(&world, "pg-app", "uri", |it| it.contains("app:changed@")).await;
    world.merge(&SECRET, "pg-app", &json!({"stringData": {"password": "by hand"}})).await;
    wait_for_entry(&world, "pg-app", "password", |it| it == "changed").await;

    world.delete(&SECRET, "shop").await;
    world.edit("pg", json!({"services": {"dnsNames": ["new.example.test"]}})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["PasswordMissing", "keeps its password"]).await;
    wait_for_entry(&world, SERVER, "tls.crt", |it| pki::covers_host(it, "new.example.test")).await;
    world.edit("pg", json!({"appPasswordSecret": null})).await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    assert_eq!(entry(&world, "pg-app", "password").await, "changed");
    assert_eq!(world.pod_uids("pg").await, pods);

    world.delete(&CLUSTER, "pg").await;
    world.wait_until_gone(&CLUSTER, "pg").await;
    assert_eq!(world.get(&SECRET, "admin").await, admin);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn own_passwords_in_a_foreign_app_secret_hold_back_only_a_new_authority() {
    let (world, _operator, _agents) = settled_cluster("foreign-app", spec_with_instances(1), 500).await;
    let owner = foreign_owner(&world).await;
    world.merge(&SECRET, "pg-app", &json!({"metadata": {"ownerReferences": owner}})).await;
    let taken = world.get(&SECRET, "pg-app").await;
    world.wait_for_condition("pg", "SpecValid", "False", &["NameTaken", "spec.appPasswordSecret"]).await;
    world.edit("pg", json!({"instances": 2, "durability": {"whenShort": "continue"}, "services": {"dnsNames": ["new.example.test"]}})).await;
    wait_for_entry(&world, SERVER, "tls.crt", |it| pki::covers_host(it, "new.example.test")).await;
    world.wait_for_object(&POD, "pg-1").await;

    let before = world.get(&SECRET, "pg-ca").await;
    world
        .merge(&CLUSTER, "pg", &json!({"metadata": {"annotations": {"matriarch.dev/rotate-ca": "now"}}}))
        .await;
    age(&world, &authority(&world).await, SERVER, 89).await;
    wait_for_renewal(&world, SERVER).await;
    assert_eq!(world.get(&SECRET, "pg-ca").await, before, "clients could not learn of another authority");
    assert_eq!(world.get(&SECRET, "pg-app").await, taken);

    world.merge(&SECRET, "pg-app", &json!({"metadata": {"ownerReferences": null}})).await;
    wait_for_entry(&world, "pg-app", "ca.crt", |it| it.matches("BEGIN CERTIFICATE").count() == 2).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn own_passwords_reach_a_new_cluster_by_the_advice_of_name_taken() {
    let world = OperatorWorld::new("advice").await;
    let owner = foreign_owner(&world).await;
    let login = json!({"username": "app", "password": "from the vault"});
    create_owned(&world, &owner, "pg-app", login.clone()).await;
    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", spec_with_instances(1)).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["NameTaken", "spec.appPasswordSecret"]).await;
    assert!(world.get(&SECRET, SERVER).await.is_some());
    assert!(world.get(&STATEFUL_SET, "pg").await.is_none(), "members would take the other owner's password");

    world.edit("pg", json!({"appPasswordSecret": {"name": "pg-app"}})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["Refused", "a Secret of another name"]).await;
    world.delete(&SECRET, "pg-app").await;
    create_owned(&world, &owner, "shop", login).await;
    world.edit("pg", json!({"appPasswordSecret": {"name": "shop"}})).await;
    world.wait_until_healthy("pg").await;
    assert_eq!(entry(&world, "pg-app", "password").await, "from the vault");

    let sql = |file: Value| json!({"bootstrap": {"init": {"sql": [file]}}});
    world.edit("pg", sql(json!({"text": "SELECT 1"}))).await;
    assert_refused(&world, sql(json!({"text": "SELECT 1", "secret": {"name": "a", "key": "b"}})), "one of")
        .await;
    let s3 = json!({"bucket": "b", "endpoint": "s3.test", "identity": "podIdentity", "credentialsKeys": {"id": "ID"}});
    assert_refused(&world, json!({"backup": {"repositories": [{"name": "a", "s3": s3}]}}), "credentialsKeys")
        .await;
}

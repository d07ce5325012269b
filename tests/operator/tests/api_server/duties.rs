//! One refused or missing thing holds back only what depends on it. Above all, certificates are still renewed.

mod own_passwords;

use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use operator::build::secrets::text;
use pki::{Authority, Leaf};
use serde_json::{Value, json};

use crate::fixtures::{settled_cluster, spec_with_instances};
use crate::wait;
use crate::world::{BUDGET, CLUSTER, OperatorWorld, ROLE_BINDING, SECRET, SERVICE, STATEFUL_SET};

const OLD_NAME: &str = "old.example.test";
const SERVER: &str = "pg-server-tls";
const REPOSITORY: &str = "pg-repository";
const LEAVES: [&str; 7] = [
    SERVER,
    "pg-peer-tls",
    "pg-client-tls",
    "pg-pgproxy-server-cert",
    "pg-pgproxy-client-cert",
    "pg-pgproxy-sidecar",
    REPOSITORY,
];

fn full_spec() -> Value {
    json!({"storage": {"size": "1Gi"}, "instances": 1, "proxy": {},
        "backup": {"repositories": [{"name": "local", "volume": {"size": "1Gi"}}]}})
}

async fn entry(world: &OperatorWorld, secret: &str, key: &str) -> String {
    text(&world.api::<Secret>().get(secret).await.unwrap(), key).unwrap()
}

async fn authority(world: &OperatorWorld) -> Authority {
    Authority::from_pem(&entry(world, "pg-ca", "ca.crt").await, &entry(world, "pg-ca", "ca.key").await)
        .unwrap()
}

/// Stores a certificate that was issued `days` ago.
async fn age(world: &OperatorWorld, authority: &Authority, secret: &str, days: i64) {
    let then = Timestamp::now() - SignedDuration::from_hours(24 * days);
    let hosts = vec![OLD_NAME.to_owned(), api::names::service_host(REPOSITORY, &world.namespace)];
    let old = authority.issue(&Leaf::server(hosts), then).unwrap();
    let data = json!({"tls.crt": old.certificate_pem(), "tls.key": old.key_pem()});
    world.merge(&SECRET, secret, &json!({"stringData": data})).await;
}

async fn is_due(world: &OperatorWorld, secret: &str) -> bool {
    pki::needs_renewal(&entry(world, secret, "tls.crt").await, Timestamp::now())
}

async fn wait_for_renewal(world: &OperatorWorld, secret: &str) {
    wait::until("the renewal", async || if is_due(world, secret).await { Err(secret) } else { Ok(()) }).await;
}

async fn repository_template(world: &OperatorWorld) -> Value {
    world.get(&STATEFUL_SET, REPOSITORY).await.unwrap()["spec"]["template"].clone()
}

async fn check_renewals(mut edit: Value, condition: &str, reason: &str) {
    let (world, operator, _agents) = settled_cluster("renewal", full_spec(), 500).await;
    let authority = authority(&world).await;
    let template = repository_template(&world).await;
    edit["services"] = json!({"dnsNames": ["new.example.test"]});
    let rotation = json!({"annotations": {"matriarch.dev/rotate-ca": "now"}});
    world.merge(&CLUSTER, "pg", &json!({"metadata": rotation, "spec": edit})).await;
    world.wait_for_condition("pg", condition, "False", &[reason]).await;

    let since = Instant::now();
    for secret in LEAVES {
        age(&world, &authority, secret, 89).await;
    }
    for secret in LEAVES {
        wait_for_renewal(&world, secret).await;
    }
    let server = entry(&world, SERVER, "tls.crt").await;
    assert!(pki::covers_host(&server, OLD_NAME) && !pki::covers_host(&server, "new.example.test"));
    let key = entry(&world, SERVER, "tls.key").await;
    pki::verify_foreign_certificate(&server, &key, authority.certificate_pem(), Timestamp::now()).unwrap();
    wait::until("a new pod for the repository", async || {
        if repository_template(&world).await == template { Err("the old template") } else { Ok(()) }
    })
    .await;
    world.wait_for_condition("pg", "CertificatesValid", "True", &[]).await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    let mut writes = operator.traffic.since(since);
    writes.retain(|write| !write.contains("events") && !write.ends_with("/status"));
    assert!(writes.iter().all(|write| LEAVES.iter().any(|name| write.ends_with(name))), "{writes:?}");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn certificates_are_renewed_while_the_spec_is_refused() {
    check_renewals(json!({"postgres": {"hba": ["hostssl all all scram-sha-256"]}}), "SpecValid", "Refused")
        .await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn certificates_are_renewed_during_a_pause() {
    check_renewals(json!({"paused": true}), "Progressing", "Paused").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_damaged_authority_holds_back_only_certificates() {
    let (world, _operator, _agents) = settled_cluster("damaged-ca", spec_with_instances(1), 500).await;
    let authority = authority(&world).await;
    world.merge(&SECRET, "pg-ca", &json!({"stringData": {"ca.key": "damaged"}})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["pg-ca"]).await;
    age(&world, &authority, SERVER, 80).await;
    world.wait_for_condition("pg", "CertificatesValid", "False", &["RenewalOverdue", "server"]).await;
    world.edit("pg", json!({"instances": 2, "durability": {"whenShort": "continue"}})).await;
    world.wait_for_object(&crate::world::POD, "pg-1").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_foreign_budget_holds_back_no_member() {
    let (world, _operator, _agents) = settled_cluster("foreign-budget", spec_with_instances(1), 500).await;
    let disowned = json!({"metadata": {"labels": null, "ownerReferences": null}});
    world.merge(&BUDGET, &api::names::disruption_budget("pg"), &disowned).await;
    world.edit("pg", json!({"instances": 2, "durability": {"whenShort": "continue"}})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["NameTaken"]).await;
    world.wait_for_object(&crate::world::POD, "pg-1").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_the_renewal_of_a_repository_waits_some_days_for_a_backup() {
    let (world, operator, _agents) = settled_cluster("busy-repository", full_spec(), 500).await;
    let running = json!({"name": "local", "running": {"type": "full"}});
    let report = json!({"backup": {"clusterUid": "u", "repositories": [running]}});
    world.merge_status(&CLUSTER, "pg", &report).await.unwrap();
    // This edit shows that no reconciliation with an older status is under way.
    world.edit("pg", json!({"deletionPolicy": "Delete"})).await;
    world.wait_until_healthy("pg").await;
    let authority = authority(&world).await;
    age(&world, &authority, REPOSITORY, 61).await;
    operator.wait_until_quiet(Duration::from_secs(2)).await;
    assert!(is_due(&world, REPOSITORY).await, "the backup was interrupted");
    age(&world, &authority, REPOSITORY, 68).await;
    wait_for_renewal(&world, REPOSITORY).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn objects_that_a_refused_spec_keeps_away_are_named() {
    let (world, _operator, _agents) = settled_cluster("kept-away", spec_with_instances(1), 500).await;
    world.edit("pg", json!({"postgres": {"hba": ["hostssl all all scram-sha-256"]}})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["Refused"]).await;
    world.delete(&SERVICE, "pg-pgwrite").await;
    world.wait_for_condition("pg", "Ready", "False", &["Service pg-pgwrite", "SpecValid"]).await;
    assert_eq!(world.status("pg").await.operator.phase, Some(api::Phase::Degraded));
    world.delete(&ROLE_BINDING, "pg-member").await;
    world.delete(&STATEFUL_SET, "pg").await;
    world.wait_for_condition("pg", "Ready", "False", &["RoleBinding pg-member", "StatefulSet pg"]).await;
    world.edit("pg", json!({"postgres": null})).await;
    world.wait_until_healthy("pg").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_repository_certificate_of_another_namespace_is_replaced() {
    let (world, _operator, _agents) = settled_cluster("moved-repository", full_spec(), 500).await;
    let leaf = Leaf::server(vec![api::names::service_host(REPOSITORY, "original")]);
    let copied = authority(&world).await.issue(&leaf, Timestamp::now()).unwrap();
    world.merge(&SECRET, REPOSITORY, &json!({"stringData": {"tls.crt": copied.certificate_pem()}})).await;
    let host = api::names::service_host(REPOSITORY, &world.namespace);
    wait::until("a certificate for this namespace", async || {
        pki::covers_host(&entry(&world, REPOSITORY, "tls.crt").await, &host).then_some(()).ok_or("the copy")
    })
    .await;
}

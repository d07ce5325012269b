//! Checks that `CertificatesValid` is true from the reconciliation that writes the certificates. A busy operator
//! may take minutes until the next one, and an alert watches this condition.

use std::pin::pin;

use api::PostgresCluster;
use futures::TryStreamExt as _;
use jiff::Timestamp;
use kube::api::{WatchEvent, WatchParams};
use kube::{Api, Client, ResourceExt as _};
use kubernetes::client::for_watches;
use serde_json::{Value, json};

use crate::fixtures::minimal_spec;
use crate::operator_process::TestOperator;
use crate::world::{OperatorWorld, SECRET, administrator_config};

/// Creates a cluster, and returns the status and message of the first `CertificatesValid` that it gets.
async fn first_condition(world: &OperatorWorld, spec: Value) -> String {
    let _operator = TestOperator::start(world).await;
    let created = world.create("pg", spec).await.resource_version().unwrap();
    let watch = WatchParams::default().timeout(120);
    // The world's own client gives up after ten silent seconds, which a busy machine needs for a reconciliation.
    let client = Client::try_from(for_watches(administrator_config().await)).unwrap();
    let clusters = Api::<PostgresCluster>::namespaced(client, &world.namespace);
    let mut versions = pin!(clusters.watch(&watch, &created).await.unwrap());
    while let Some(event) = versions.try_next().await.unwrap() {
        let WatchEvent::Modified(PostgresCluster { status: Some(status), .. }) = event else { continue };
        if let Some(first) = status.operator.conditions.iter().find(|it| it.type_ == "CertificatesValid") {
            return format!("{}: {}", first.status, first.message);
        }
    }
    panic!("the cluster did not get the condition CertificatesValid");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn issued_certificates_are_valid_at_once() {
    let world = OperatorWorld::new("issued").await;
    assert_eq!(first_condition(&world, minimal_spec()).await, "True: all certificates are valid");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn the_certificate_of_a_user_is_valid_at_once() {
    let world = OperatorWorld::new("own-certificate").await;
    let authority = pki::Authority::create("example.test", Timestamp::now()).unwrap();
    let leaf = pki::Leaf::server(vec!["db.example.test".to_owned()]);
    let issued = authority.issue(&leaf, Timestamp::now()).unwrap();
    let files = json!({
        "ca.crt": authority.certificate_pem(),
        "tls.crt": issued.certificate_pem(),
        "tls.key": issued.key_pem(),
    });
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "mine"}, "stringData": files});
    world.create_object(&SECRET, secret).await;
    let mut spec = minimal_spec();
    spec["tls"] = json!({"secret": {"name": "mine"}});
    let first = first_condition(&world, spec).await;
    assert!(first.starts_with("True"), "{first}");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn certificates_that_were_not_written_are_missing() {
    let world = OperatorWorld::new("not-issued").await;
    let mut spec = minimal_spec();
    spec["paused"] = json!(true);
    assert_eq!(first_condition(&world, spec).await, "False: missing or expired: server, peer, client");
}

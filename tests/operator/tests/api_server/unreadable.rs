//! An object that the API server accepts but the operator cannot parse affects only itself.

use std::sync::Arc;

use api::{PostgresBackup, PostgresCluster, PostgresRole, databases::WantedObjects, names};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use kubernetes::{Guarded, Object, client::for_watches, events::EventRecorder};
use operator::{
    backups::BackupsContext, build::secrets::text, databases::DatabasesContext, runner::run_controller,
};
use pki::{Authority, Leaf};
use serde_json::{Value, json};

use crate::fixtures::{cluster_without_agents, minimal_spec};
use crate::operator_process::{TestOperator, context, defaults};
use crate::wait;
use crate::world::{IDENTITY, OperatorWorld, SECRET, operator_config};

/// Creates or replaces the object's spec. The tests' usual helpers cannot read the answer.
async fn apply<K: Object>(world: &OperatorWorld, name: &str, spec: Value) {
    let object = json!({"apiVersion": K::api_version(&()), "kind": K::kind(&()), "metadata": {"name": name}, "spec": spec});
    let params = PatchParams::apply("test").force();
    world.api::<Guarded<K>>().patch(name, &params, &Patch::Apply(object)).await.unwrap();
}

fn too_deep() -> Value {
    let mut spec = minimal_spec();
    spec["podTemplate"] = json!({"spec": (0..200).fold(json!(1), |inner, _| json!({"a": inner}))});
    spec
}

/// Waits for a condition with this status, and with `words` in its message.
async fn wait_for<K: Object>(world: &OperatorWorld, name: &str, (type_, status): (&str, &str), words: &str) {
    wait::until(&format!("{type_}={status} of {name}"), async || {
        let found: Value = match world.api::<Guarded<K>>().get(name).await.unwrap().0 {
            Ok(object) => json!(object)["status"].take(),
            Err(unreadable) => unreadable.status().unwrap_or_default(),
        };
        let fits = |it: &Value| {
            it["type"] == type_ && it["status"] == status && it["message"].as_str().unwrap().contains(words)
        };
        if found["conditions"].as_array().into_iter().flatten().any(fits) { Ok(()) } else { Err(found) }
    })
    .await;
}

/// Stores a server certificate that is about to expire, and waits for its renewal.
async fn expect_renewal(world: &OperatorWorld, cluster: &str) {
    let (secrets, server) = (world.api::<Secret>(), names::server_secret(cluster));
    let ca = secrets.get(&names::ca_secret(cluster)).await.unwrap();
    let authority =
        Authority::from_pem(&text(&ca, "ca.crt").unwrap(), &text(&ca, "ca.key").unwrap()).unwrap();
    let then = Timestamp::now() - SignedDuration::from_hours(24 * 89);
    let old = authority.issue(&Leaf::server(vec!["old.example.test".to_owned()]), then).unwrap();
    let data = json!({"tls.crt": old.certificate_pem(), "tls.key": old.key_pem()});
    world.merge(&SECRET, &server, &json!({"stringData": data})).await;
    wait::until("the renewal", async || {
        let pem = text(&secrets.get(&server).await.unwrap(), "tls.crt").unwrap();
        if pki::needs_renewal(&pem, Timestamp::now()) { Err("the old certificate") } else { Ok(()) }
    })
    .await;
}

async fn start_other_controllers(world: &OperatorWorld) {
    let calls = world.as_user(IDENTITY).await.calls;
    let metrics = context(calls.clone(), defaults()).metrics.clone();
    let events = || EventRecorder::new(calls.clone(), "operator", "test");
    let watches = Client::try_from(for_watches(operator_config().await)).unwrap();
    let (namespace, never) = (Some(world.namespace.clone()), std::future::pending);
    let roles = Arc::new(DatabasesContext::new(calls.clone(), events()));
    tokio::spawn(run_controller(roles, watches.clone(), namespace.clone(), metrics.clone(), never()));
    let backups = Arc::new(BackupsContext::new(calls.clone(), events(), metrics.clone()));
    tokio::spawn(run_controller(backups, watches, namespace, metrics, never()));
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn an_unreadable_object_is_refused_alone_and_can_be_corrected_or_deleted() {
    let (world, operator) = cluster_without_agents("unreadable").await;
    let refusal = "spec.podTemplate: is nested deeper than 64 levels";
    let is_refused = ("SpecValid", "False");
    operator.kill();
    apply::<PostgresCluster>(&world, "deep", too_deep()).await;
    let of_pg = json!({"cluster": {"name": "pg"}});
    apply::<PostgresRole>(&world, "good", of_pg.clone()).await;
    apply::<PostgresRole>(&world, "odd", of_pg.clone()).await;
    apply::<PostgresBackup>(&world, "first", of_pg).await;
    // The schema takes any year of four digits, but no timestamp of the operator reaches the end of 9999.
    let condition = json!({"type": "Other", "status": "True", "reason": "Other", "message": "",
        "lastTransitionTime": "9999-12-31T23:59:59Z"});
    let patch = Patch::Merge(json!({"status": {"conditions": [condition]}}));
    let odd = world.api::<Guarded<PostgresRole>>().patch_status("odd", &PatchParams::default(), &patch).await;
    assert!(odd.unwrap().0.is_err(), "the role is readable");

    // Every controller starts with a list that has these objects.
    let _operator = TestOperator::start(&world).await;
    start_other_controllers(&world).await;
    wait_for::<PostgresCluster>(&world, "deep", is_refused, refusal).await;
    wait_for::<PostgresRole>(&world, "odd", ("Stalled", "True"), "status.conditions").await;
    wait_for::<PostgresRole>(&world, "good", ("Ready", "False"), "").await;
    wait_for::<PostgresBackup>(&world, "first", ("Ready", "False"), "").await;
    let list = world.api::<Secret>().get(&names::databases_secret("pg")).await.unwrap();
    let list: WantedObjects = serde_json::from_slice(&list.data.unwrap()[names::DATABASES_KEY].0).unwrap();
    assert_eq!(list.roles.iter().map(|role| &*role.name).collect::<Vec<_>>(), ["good"]);
    assert_eq!(list.namespaces.unwrap().of_resources.len(), 2, "the unreadable role counts as deleted");

    apply::<PostgresCluster>(&world, "deep", minimal_spec()).await;
    wait_for::<PostgresCluster>(&world, "deep", ("SpecValid", "True"), "").await;
    assert_eq!(world.cluster("deep").await.finalizers(), [names::FINALIZER]);

    // Now it arrives by the watch, and has objects to delete.
    apply::<PostgresCluster>(&world, "deep", too_deep()).await;
    wait_for::<PostgresCluster>(&world, "deep", is_refused, refusal).await;
    expect_renewal(&world, "deep").await;
    let clusters = world.api::<Guarded<PostgresCluster>>();
    // kube parses the answer to a deletion as a whole, and cannot read this one.
    let deleted = clusters.delete("deep", &kube::api::DeleteParams::default()).await.map(drop);
    assert!(matches!(deleted, Ok(()) | Err(kube::Error::SerdeError(_))), "{deleted:?}");
    wait::until("the end of the cluster", async || {
        clusters.get_opt("deep").await.unwrap().map_or(Ok(()), |there| Err(there.finalizers().to_vec()))
    })
    .await;
}

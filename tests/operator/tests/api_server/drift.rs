//! When an object of a cluster is deleted or edited, the operator restores it or reports it in a condition.
//! An idle cluster is requeued only every ten minutes, so a faster repair proves that a watch saw the change.
//!
//! Fails if the operator does not watch some kind of object, or if it skips a server-side apply although
//! another writer changed the object.

use std::time::{Duration, Instant};

use api::names;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Event};
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::adoption::wait_for_warning;
use crate::dump::{difference, dump};
use crate::fake_agents::FakeAgents;
use crate::fixtures::{minimal_spec, settled_cluster, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld, ResourceKind};

const QUIET_MS: u64 = 400;
const QUIET_TIME: Duration = Duration::from_millis(QUIET_MS);
/// How long a test keeps a deleted pod from disappearing. Meanwhile the StatefulSet controller fails to
/// create a new pod of the same name, and its back-off grows to ten seconds or more.
const SLOW_STOP: Duration = Duration::from_secs(13);
/// The new pod must exist this soon after the old pod is gone. The operator requeues every five seconds, and
/// makes the StatefulSet controller retry when it finds the pod missing.
const REPLACEMENT_LIMIT: Duration = Duration::from_secs(6);

async fn cluster_at_rest(name: &str) -> (OperatorWorld, TestOperator, FakeAgents) {
    settled_cluster(name, minimal_spec(), QUIET_MS).await
}

/// Waits until the namespace equals `before` again, and the operator has stopped writing.
async fn wait_until_restored(
    world: &OperatorWorld,
    operator: &TestOperator,
    before: &crate::dump::Dump,
    what: &str,
) {
    wait::until(&format!("the state before {what}"), async || {
        let mut now = dump(world).await;
        // A test that sets `replicas: 4` leaves this claim behind, because removed members keep their claims.
        now.remove("PersistentVolumeClaim/pgdata-pg-3");
        let differs = difference(before, &now);
        if differs.is_empty() { Ok(()) } else { Err(differs) }
    })
    .await;
    operator.wait_until_quiet(QUIET_TIME).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_deleted_object_comes_back() {
    let (world, operator, _agents) = cluster_at_rest("deleted").await;
    let before = dump(&world).await;
    // A new ServiceAccount also brings new pods, which `roll_out/successors.rs` tests.
    let objects: [(ResourceKind, String); 15] = [
        (world::ROLE, names::member_role("pg")),
        (world::ROLE_BINDING, names::member_role("pg")),
        (world::SECRET, names::superuser_secret("pg")),
        (world::SECRET, names::app_secret("pg")),
        (world::SECRET, names::server_secret("pg")),
        (world::SECRET, names::peer_secret("pg")),
        (world::SECRET, names::client_secret("pg")),
        (world::SERVICE, names::headless_service("pg")),
        (world::SERVICE, names::write_service("pg")),
        (world::SERVICE, names::read_service("pg")),
        (world::SLICE, format!("{}-ipv4", names::write_service("pg"))),
        (world::CONFIG_MAP, names::settings("pg")),
        (world::CONFIG_MAP, names::last_good_template("pg")),
        (world::BUDGET, names::disruption_budget("pg")),
        (world::NETWORK_POLICY, names::network_policy("pg")),
    ];
    for (kind, name) in objects {
        let was = world.object_uid(&kind, &name).await;
        assert!(was.is_some(), "{} {name} is there", kind.kind);
        world.delete(&kind, &name).await;
        world.wait_for_replacement(&kind, &name, was).await;
        wait_until_restored(&world, &operator, &before, &format!("{} {name} was deleted", kind.kind)).await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_an_edited_object_is_repaired() {
    let (world, operator, _agents) = cluster_at_rest("edited").await;
    let before = dump(&world).await;
    let edits: Vec<(ResourceKind, String, Value)> = vec![
        (world::SERVICE_ACCOUNT, names::member_role("pg"), json!({"automountServiceAccountToken": true})),
        (world::ROLE, names::member_role("pg"), json!({"rules": []})),
        (world::ROLE_BINDING, names::member_role("pg"), json!({"subjects": []})),
        (world::SECRET, names::app_secret("pg"), json!({"stringData": {"uri": "postgresql://elsewhere"}})),
        (world::SECRET, names::server_secret("pg"), json!({"stringData": {"ca.crt": "nobody"}})),
        (
            world::SERVICE,
            names::write_service("pg"),
            json!({"spec": {"ports": [{"name": "postgres", "port": 5432, "protocol": "TCP", "targetPort": 9999}]}}),
        ),
        (world::SERVICE, names::headless_service("pg"), json!({"spec": {"publishNotReadyAddresses": false}})),
        (world::SERVICE, names::read_service("pg"), json!({"metadata": {"ownerReferences": null}})),
        (world::SERVICE, names::read_service("pg"), json!({"metadata": {"labels": null}})),
        (world::CONFIG_MAP, names::settings("pg"), json!({"data": {names::SETTINGS_KEY: "{}"}})),
        (world::BUDGET, names::disruption_budget("pg"), json!({"spec": {"maxUnavailable": 3}})),
        (world::NETWORK_POLICY, names::network_policy("pg"), json!({"spec": {"ingress": [{}]}})),
        (
            world::STATEFUL_SET,
            names::stateful_set("pg"),
            json!({"spec": {"updateStrategy": {"type": "RollingUpdate"}}}),
        ),
        (world::STATEFUL_SET, names::stateful_set("pg"), json!({"spec": {"replicas": 4}})),
        (
            world::STATEFUL_SET,
            names::stateful_set("pg"),
            json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}}),
        ),
        (world::STATEFUL_SET, names::stateful_set("pg"), json!({"metadata": {"ownerReferences": null}})),
    ];
    let mut left = Vec::new();
    for (kind, name, edit) in edits {
        let was = world.get(&kind, &name).await.unwrap();
        world.merge(&kind, &name, &edit).await;
        let now = world.get(&kind, &name).await.unwrap();
        let version = |object: &Value| object["metadata"]["resourceVersion"].clone();
        assert_ne!(version(&now), version(&was), "{edit} changed nothing");
        let what = format!("{} {name} was edited: {edit}", kind.kind);
        let repaired = wait_until_restored(&world, &operator, &before, &what);
        if tokio::time::timeout(Duration::from_secs(20), repaired).await.is_err() {
            let differs = difference(&before, &dump(&world).await);
            left.push(format!("{what}\n{differs}"));
            let undo = json!({"metadata": {"labels": was["metadata"]["labels"]}, "spec": was["spec"]});
            world.merge(&kind, &name, &undo).await;
        }
    }
    assert!(left.is_empty(), "not repaired:\n{}", left.join("\n"));
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn an_event_says_which_edit_of_a_stateful_set_was_undone() {
    let (world, operator, _agents) = settled_cluster("undone", spec_with_instances(1), QUIET_MS).await;
    // The next operator finds both edits at once.
    operator.kill();
    let sets = world.api::<StatefulSet>();
    let params = PatchParams { field_manager: Some("a-tool".to_owned()), ..PatchParams::default() };
    let containers = json!([{"name": "postgres", "image": "other:1"}]);
    let image = json!({"spec": {"template": {"spec": {"containers": containers}}}});
    sets.patch("pg", &params, &Patch::Strategic(image)).await.unwrap();
    sets.patch_scale("pg", &params, &Patch::Merge(json!({"spec": {"replicas": 0}}))).await.unwrap();

    let _operator = TestOperator::start(&world).await;
    wait_for_warning(&world, "EditUndone").await;
    let events = world.api::<Event>().list(&ListParams::default().fields("reason=EditUndone")).await.unwrap();
    let [event] = &events.items[..] else { panic!("{events:#?}") };
    assert_eq!(event.involved_object.kind.as_deref(), Some("PostgresCluster"));
    let note = event.message.as_deref().unwrap();
    for piece in [
        "StatefulSet pg: spec.replicas (was 0, is now 1; Kubernetes records no field manager",
        r#"[postgres].image (was "other:1", is now "registry.test/postgres:17.6"; field manager a-tool)"#,
        "spec.image, spec.instances",
    ] {
        assert!(note.contains(piece), "{piece} is missing in: {note}");
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_selector_on_the_write_or_read_service_is_removed() {
    let (world, operator, _agents) = cluster_at_rest("selector").await;
    let before = dump(&world).await;
    for service in [names::write_service("pg"), names::read_service("pg")] {
        let selector = json!({"spec": {"selector": {"matriarch.dev/cluster": "pg"}}});
        world.merge(&world::SERVICE, &service, &selector).await;
        // Kubernetes creates an EndpointSlice for the selector, and the operator must delete it. The operator
        // may do so before the test could see the slice, so the test does not wait for it to appear.
        wait_until_restored(&world, &operator, &before, &format!("{service} got a selector")).await;
        let only_our_slice = async || {
            let slices = world.dynamic(&world::SLICE);
            let of = ListParams::default().labels(&format!("kubernetes.io/service-name={service}"));
            let names: Vec<_> =
                slices.list(&of).await.unwrap().items.into_iter().map(|slice| slice.name_any()).collect();
            let ours = names.len() == 1 && names[0] == format!("{service}-ipv4");
            if ours { Ok(()) } else { Err(names) }
        };
        wait::until("only the slice of the operator's own", only_our_slice).await;
        wait::always(Duration::from_secs(2), "only that slice", only_our_slice).await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_password_of_the_users_own_is_kept_and_followed() {
    let (world, operator, _agents) = cluster_at_rest("password").await;
    world.merge(&world::SECRET, "pg-app", &json!({"stringData": {"password": "s/e:c@r et"}})).await;
    wait::until("an address with the password", async || {
        let secret: k8s_openapi::api::core::v1::Secret = world.api().get("pg-app").await.unwrap();
        let data = secret.data.unwrap();
        let text = |key: &str| String::from_utf8(data[key].0.clone()).unwrap();
        assert_eq!(text("password"), "s/e:c@r et");
        if text("uri").contains("app:s%2Fe%3Ac%40r%20et@") { Ok(()) } else { Err(text("uri")) }
    })
    .await;
    operator.wait_until_quiet(QUIET_TIME).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_lost_authority_is_replaced_and_members_trust_both() {
    let (world, operator, _agents) = cluster_at_rest("authority").await;
    world.delete(&world::SECRET, &names::ca_secret("pg")).await;
    wait::until("a bundle of both authorities", async || {
        let secret: k8s_openapi::api::core::v1::Secret =
            world.api().get(&names::peer_secret("pg")).await.unwrap();
        let text = String::from_utf8(secret.data.unwrap()["ca.crt"].0.clone()).unwrap();
        let count = text.matches("BEGIN CERTIFICATE").count();
        if count == 2 { Ok(()) } else { Err(count) }
    })
    .await;
    operator.wait_until_quiet(QUIET_TIME).await;
    world.wait_until_healthy("pg").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_deleted_stateful_set_comes_back_and_takes_its_pods_again() {
    let (world, operator, _agents) = cluster_at_rest("set").await;
    let before = dump(&world).await;

    let first = world.pod_uids("pg").await;
    let orphan = DeleteParams::orphan();
    let was = world.object_uid(&world::STATEFUL_SET, "pg").await;
    world.dynamic(&world::STATEFUL_SET).delete("pg", &orphan).await.unwrap();
    world.wait_for_replacement(&world::STATEFUL_SET, "pg", was).await;
    wait_until_restored(&world, &operator, &before, "the StatefulSet was deleted without its pods").await;
    assert_eq!(world.pod_uids("pg").await, first, "no pod was replaced");

    let was = world.object_uid(&world::STATEFUL_SET, "pg").await;
    world.delete(&world::STATEFUL_SET, "pg").await;
    world.wait_for_replacement(&world::STATEFUL_SET, "pg", was).await;
    wait::until("other pods", async || {
        let now = world.pod_uids("pg").await;
        let other = now.len() == 3 && now.iter().all(|uid| !first.contains(uid));
        if other { Ok(()) } else { Err(now) }
    })
    .await;
    wait::until("another epoch of the record that was", async || {
        let kubernetes::record::RecordRead::Known(record) = world.record("pg").await else {
            return Err(None);
        };
        if record.record().epoch.0 == 2 { Ok(()) } else { Err(Some(record.record().clone())) }
    })
    .await;
    world.wait_until_healthy("pg").await;
}

/// While a pod is missing, the operator must patch the StatefulSet. The patch makes the StatefulSet
/// controller retry at once instead of waiting out its back-off.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_pod_is_recreated_soon_after_its_predecessor_stopped_slowly() {
    let (world, _operator, _agents) = cluster_at_rest("slow-stop").await;
    let old = world.object_uid(&world::POD, "pg-1").await;
    let hold = async |finalizers: Value| {
        world.merge(&world::POD, "pg-1", &json!({"metadata": {"finalizers": finalizers}})).await;
    };
    hold(json!(["matriarch.dev/test"])).await;
    world.delete(&world::STATEFUL_SET, "pg").await;
    tokio::time::sleep(SLOW_STOP).await;
    hold(Value::Null).await;
    let gone = Instant::now();
    world.wait_for_replacement(&world::POD, "pg-1", old).await;
    assert!(gone.elapsed() < REPLACEMENT_LIMIT, "{:?}", gone.elapsed());
    world.wait_until_healthy("pg").await;
}

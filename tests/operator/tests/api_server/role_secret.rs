//! Runs the controller of roles against a real API server, because only server-side apply removes what a
//! PostgresRole no longer asks for, and only a watch shows that the Secret `<cluster>-app` has changed.

use std::sync::Arc;

use api::{PostgresRole, databases::WantedObjects, names};
use k8s_openapi::api::core::v1::Secret;
use kube::Client;
use kubernetes::{client::for_watches, events::EventRecorder};
use operator::{build::secrets::text, databases::DatabasesContext, runner::run_controller};
use serde_json::{Value, json};

use crate::fixtures::cluster_without_agents;
use crate::operator_process::{context, defaults};
use crate::wait;
use crate::world::{self, IDENTITY, OperatorWorld, ResourceKind, operator_config};

const ROLE: ResourceKind = ResourceKind {
    group: "matriarch.dev",
    version: "v1alpha1",
    kind: "PostgresRole",
    plural: "postgresroles",
};

/// Reports as the leader does, until the role is ready.
async fn accept_role(world: &OperatorWorld) {
    wait::until("a ready role", async || {
        let secret = world.api::<Secret>().get(&names::databases_secret("pg")).await.or(Err("no list"))?;
        let list: WantedObjects =
            serde_json::from_slice(&secret.data.unwrap()[names::DATABASES_KEY].0).unwrap();
        let reports = list.roles.iter().map(|role| json!({"uid": role.mark.uid, "digest": role.mark.digest}));
        world
            .merge_status(&world::CLUSTER, "pg", &json!({"databases": reports.collect::<Value>()}))
            .await
            .unwrap();
        let status = world.api::<PostgresRole>().get("shop").await.unwrap().status.unwrap_or_default();
        let is_ready = status.conditions.iter().any(|it| it.type_ == "Ready" && it.status == "True");
        if is_ready && status.secret.is_some() { Ok(()) } else { Err("not ready") }
    })
    .await;
}

async fn wait_for_value(world: &OperatorWorld, pointer: &str, wanted: Option<&str>) {
    wait::until(pointer, async || {
        let secret = world.get(&world::SECRET, "shop-login").await.unwrap();
        let value = secret.pointer(pointer).and_then(Value::as_str);
        if value == wanted { Ok(()) } else { Err(value.map(str::to_owned)) }
    })
    .await;
}

async fn wait_for_channel_binding(world: &OperatorWorld, wanted: bool) {
    wait::until("the URI", async || {
        let secret = world.api::<Secret>().get("shop-login").await.unwrap();
        let binds = text(&secret, "libpq-uri").unwrap().contains("channel_binding=require");
        if binds == wanted { Ok(()) } else { Err(binds) }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_roles_secret_follows_its_template_and_the_clusters_secret() {
    let (world, operator) = cluster_without_agents("role-secret").await;
    operator.kill();
    let calls = world.as_user(IDENTITY).await.calls;
    let metrics = context(calls.clone(), defaults()).metrics.clone();
    let roles = Arc::new(DatabasesContext::new(calls.clone(), EventRecorder::new(calls, "operator", "test")));
    let watches = Client::try_from(for_watches(operator_config().await)).unwrap();
    tokio::spawn(run_controller(
        roles,
        watches,
        Some(world.namespace.clone()),
        metrics,
        std::future::pending(),
    ));

    let template = json!({"annotations": {"mirror": "true", "note": "a"}, "labels": {"team": "shop"}});
    let role = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresRole", "metadata": {"name": "shop"},
        "spec": {"cluster": {"name": "pg"}, "secretTemplate": template}});
    world.create_object(&ROLE, role).await;
    accept_role(&world).await;
    wait_for_value(&world, "/metadata/labels/team", Some("shop")).await;
    wait_for_value(&world, "/metadata/annotations/note", Some("a")).await;
    world.merge(&world::SECRET, "shop-login", &json!({"metadata": {"annotations": {"by-hand": "x"}}})).await;

    world.merge(&ROLE, "shop", &json!({"spec": {"secretTemplate": {"annotations": {"note": null}}}})).await;
    wait_for_value(&world, "/metadata/annotations/note", None).await;
    wait_for_value(&world, "/metadata/annotations/mirror", Some("true")).await;
    let keys = json!({"DB_USER": "$(user)", "DB_HOST": "$(hots)"});
    world.merge(&ROLE, "shop", &json!({"spec": {"secretTemplate": {"keys": keys}}})).await;
    wait_for_value(&world, "/data/DB_USER", Some("c2hvcA==")).await;
    wait_for_value(&world, "/data/DB_HOST", None).await;
    wait::until("a condition that names the mistake", async || {
        let status = world.get(&ROLE, "shop").await.unwrap()["status"].to_string();
        if status.contains("SecretKeysMissing") && status.contains("hots") { Ok(()) } else { Err(status) }
    })
    .await;
    world.merge(&ROLE, "shop", &json!({"spec": {"secretTemplate": null}})).await;
    wait_for_value(&world, "/data/DB_USER", None).await;
    wait_for_value(&world, "/metadata/labels/team", None).await;
    wait_for_value(&world, "/metadata/annotations/mirror", None).await;
    wait_for_value(&world, "/metadata/annotations/by-hand", Some("x")).await;

    world.edit("pg", json!({"commonMetadata": {"labels": {"team": "all"}}})).await;
    wait_for_value(&world, "/metadata/labels/team", Some("all")).await;
    wait::until("a label on the list", async || {
        let list = world.get(&world::SECRET, "pg-databases").await.unwrap();
        if list["metadata"]["labels"]["team"] == "all" { Ok(()) } else { Err(list["metadata"].clone()) }
    })
    .await;
    world.edit("pg", json!({"commonMetadata": null})).await;
    wait_for_value(&world, "/metadata/labels/team", None).await;

    wait_for_channel_binding(&world, true).await;
    for (lines, binds) in [(json!(["hostssl all shop all cert"]), false), (json!(null), true)] {
        world.edit("pg", json!({"postgres": {"hba": lines}})).await;
        wait_for_channel_binding(&world, binds).await;
    }
    for (value, binds) in [(None, false), (Some("true"), true)] {
        let annotations = json!({names::labels::CHANNEL_BINDING: value});
        world.merge(&world::SECRET, "shop-login", &json!({"metadata": {"annotations": annotations}})).await;
        wait_for_channel_binding(&world, binds).await;
    }

    // The first change could be seen by a reconciliation that the role's last edit has caused.
    for authority in ["b25l", "dHdv", "c2l4"] {
        world.merge(&world::SECRET, "pg-app", &json!({"data": {"ca.crt": authority}})).await;
        wait_for_value(&world, "/data/ca.crt", Some(authority)).await;
    }
}

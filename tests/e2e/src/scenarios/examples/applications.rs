//! Other people's applications run from manifests alone, and write again after a failover. The tests' SQL only reads.

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;

use super::installation::Installation;
use crate::cluster::HEAL_TIMEOUT;
use crate::steps::{expect_condition, leader_time, set_secret};
use crate::wait;
use crate::world::{E2eWorld, merge_patch};

async fn secret_value(
    world: &E2eWorld,
    namespace: &str,
    (name, key): (&str, &str),
    words: &str,
) -> Result<String> {
    wait::until(&format!("{key} of {name} has {words}"), HEAL_TIMEOUT, async || {
        let mut data = world.api::<Secret>(namespace).get(name).await?.data.unwrap_or_default();
        let value = String::from_utf8(data.remove(key).context("no such key")?.0)?;
        Ok(if value.contains(words) { Ok(value) } else { Err("another value".to_owned()) })
    })
    .await
}

pub(crate) async fn airflow(world: &E2eWorld) -> Result<()> {
    let it = Installation::begin(world, "airflow").await?;
    let scheduler_writes = async |column: &str| {
        let now = leader_time(world, &it.cluster).await?;
        it.expect("app", &format!("SELECT job_type FROM job WHERE {column} > '{now}'"), "SchedulerJob").await
    };
    it.wait_for("deployment/airflow", "Available").await?;
    scheduler_writes("latest_heartbeat").await?;
    it.fail_over().await?;
    scheduler_writes("latest_heartbeat").await?;

    let secrets = world.api::<Secret>(&it.namespace);
    merge_patch(&secrets, "pg-app", &json!({"stringData": {"password": "n@w/$(uri)"}})).await?;
    secret_value(world, &it.namespace, ("pg-app", "connection"), "n%40w%2F%24%28uri%29@").await?;
    it.kubectl(&["delete", "pod", "--selector=app=airflow", "--now", "--wait=false"]).await?;
    scheduler_writes("start_date").await?;
    it.kubectl(&[
        "exec",
        "deployment/airflow",
        "--",
        "airflow",
        "jobs",
        "check",
        "--allow-multiple",
        "--limit=9",
    ])
    .await?;

    let keys = |keys| json!({"spec": {"appSecretTemplate": {"keys": keys}}});
    it.cluster.patch(world, &keys(json!({"broker": "$(url)"}))).await?;
    expect_condition(world, &it.cluster, Kind::SecretKeysMissing, "True", "broker").await?;
    it.cluster.patch(world, &keys(json!({"password": "x"}))).await?;
    expect_condition(world, &it.cluster, Kind::SpecValid, "False", "appSecretTemplate.keys").await
}

pub(crate) async fn keycloak(world: &E2eWorld) -> Result<()> {
    let it = Installation::begin(world, "keycloak").await?;
    set_secret(world, &it.namespace, "admin", &json!({"KC_BOOTSTRAP_ADMIN_PASSWORD": "only-for-tests"}))
        .await?;
    let administer = async |request: &str| {
        let login = "--no-config --server http://localhost:8080 --realm master --user admin --password only-for-tests";
        let command = format!("exec deployment/keycloak -- /opt/keycloak/bin/kcadm.sh {request} {login}");
        it.kubectl(&command.split(' ').collect::<Vec<_>>()).await
    };
    it.wait_for("deployment/keycloak", "Available").await?;
    administer("create users -s username=first").await?;
    it.fail_over().await?;
    // Each dead connection in Keycloak's pool can fail one request.
    wait::until("a new user", HEAL_TIMEOUT, async || {
        Ok(Ok(administer("create users -s username=second").await?))
    })
    .await?;
    let users =
        wait::until("the users", HEAL_TIMEOUT, async || Ok(Ok(administer("get users").await?))).await?;
    ensure!(users.contains("\"first\"") && users.contains("\"second\""), "{users}");
    it.expect("keycloak", "SELECT username FROM iam.user_entity", "second").await?;
    let of_app = secret_value(world, &it.cluster.namespace, ("pg-app", "uri"), "/app?").await?;
    it.expect(&of_app.replace("/app?", "/keycloak?"), "SELECT", "permission denied for database").await
}

/// Also fails if a second team gains anything from the first one's grants or allowance.
pub(crate) async fn osm2pgsql(world: &E2eWorld) -> Result<()> {
    const CAFE: &str = "SELECT name, round(ST_X(ST_Transform(way, 4326))) FROM osm.planet_osm_point";
    let it = Installation::begin(world, "osm2pgsql").await?;
    it.load_twice("job/osm2pgsql").await?;

    let other = world.namespace("other").await?;
    let spec =
        json!({"databaseNamespaces": [it.namespace, other], "proxy": {"mode": "transaction", "replicas": 1}});
    it.cluster.patch(world, &json!({"spec": spec})).await?;
    let resource = |kind: &str, name: &str, mut spec: serde_json::Value| {
        spec["cluster"] = json!({"name": "pg", "namespace": it.cluster.namespace});
        json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": other}, "spec": spec})
    };
    let items = [
        resource("PostgresRole", "other", json!({"database": "maps"})),
        resource("PostgresRole", "wide", json!({"bypassrls": true})),
        resource("PostgresDatabase", "gis", json!({"owner": "other", "extensions": [{"name": "postgis"}]})),
        resource("PostgresDatabase", "open", json!({"owner": "other", "extensionSchema": "public"})),
        resource(
            "PostgresDatabase",
            "typo",
            json!({"owner": "other", "grants": [{"role": "other", "access": "read", "schemas": ["oms"]}]}),
        ),
    ];
    it.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).await?;
    wait::until("refusals that name their fields", HEAL_TIMEOUT, async || {
        let said = world.rig(&["kubectl", "get", "pgr,pgd", "-n", &other, "-o=jsonpath={..message}"]).await?;
        let fields =
            ["spec.bypassrls", "spec.databaseAllowances", "spec.extensionSchema", "spec.grants.schemas"];
        wait::when(fields.iter().all(|field| said.contains(field)), || said)
    })
    .await?;
    let mut tiles = String::new();
    for key in ["uri", "proxy-uri"] {
        tiles = secret_value(world, &it.namespace, ("tiles-login", key), "/maps?").await?;
        it.expect(&tiles, CAFE, "second|13").await?;
        it.expect(&tiles, "DELETE FROM osm.planet_osm_point", "permission denied for table").await?;
        let stranger = secret_value(world, &other, ("other-login", key), "/maps?").await?;
        it.expect(&stranger, CAFE, "permission denied for database").await?;
    }
    let ready = it.kubectl(&["get", "pgd/maps", "-o=jsonpath={..message}"]).await?;
    ensure!(ready.contains("extensions has postgis"), "{ready}");
    it.kubectl(&["patch", "pgd/maps", "--type=merge", "-p", r#"{"spec": {"grants": null}}"#]).await?;
    it.expect(&tiles, CAFE, "permission denied for database").await
}

pub(crate) async fn pgstac(world: &E2eWorld) -> Result<()> {
    let it = Installation::begin(world, "pgstac").await?;
    it.load_twice("job/pgstac").await?;
    it.expect("stac", "SELECT string_agg(id, ',' ORDER BY id) FROM pgstac.collections", "first,second").await
}

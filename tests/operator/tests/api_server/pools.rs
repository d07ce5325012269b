//! Tests `spec.pools` against real admission, a real StatefulSet controller and real garbage collection.

use std::time::{Duration, Instant};

use api::settings::Replay;
use serde_json::{Value, json};

use crate::corrections::member_settings;
use crate::fake_agents::FakeAgents;
use crate::fixtures::{assert_refused, healthy_cluster, settled_cluster, spec_with_instances};
use crate::wait;
use crate::world::{self, OperatorWorld};

fn with_pools() -> Value {
    json!({"storage": {"size": "1Gi"}, "instances": 1, "durability": {"whenShort": "continue"}, "pools": [
        {"name": "rep", "role": "reporting"},
        {"name": "spare", "role": "spare"},
        {"name": "shadow", "role": "delayed", "delay": "1h"},
    ]})
}

async fn names_of(world: &OperatorWorld, kind: &world::ResourceKind) -> Vec<String> {
    let all = world.all(kind).await;
    let alive = all.iter().filter(|object| object["metadata"]["deletionTimestamp"].is_null());
    let mut names: Vec<String> =
        alive.map(|it| it["metadata"]["name"].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

async fn secret_has(world: &OperatorWorld, key: &str) -> bool {
    world.get(&world::SECRET, "pg-app").await.unwrap()["data"].get(key).is_some()
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn pools_come_and_go_and_their_claims_stay() {
    let (world, operator, _agents) = settled_cluster("pools", with_pools(), 500).await;
    assert_eq!(names_of(&world, &world::POD).await, ["pg--rep-0", "pg--shadow-0", "pg--spare-0", "pg-0"]);
    assert_eq!(names_of(&world, &world::BUDGET).await, ["pg", "pg--rep", "pg--shadow"]);
    assert!(
        world.get(&world::SERVICE, "pg--rep").await.is_some() && secret_has(&world, "pool-rep-uri").await
    );
    let (claims, leader) =
        (names_of(&world, &world::CLAIM).await, world.object_uid(&world::POD, "pg-0").await);

    let since = Instant::now();
    world.merge(&world::CLUSTER, "pg", &json!({"metadata": {"labels": {"any": "change"}}})).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let writes = operator.traffic.since(since);
    assert!(writes.is_empty(), "a reconciliation at rest wrote {writes:?}");

    world.edit("pg", json!({"pools": null})).await;
    for (kind, name) in [
        (world::STATEFUL_SET, "pg--rep"),
        (world::STATEFUL_SET, "pg--spare"),
        (world::STATEFUL_SET, "pg--shadow"),
        (world::SERVICE, "pg--rep"),
    ] {
        world.wait_until_gone(&kind, name).await;
    }
    world.wait_until_healthy("pg").await;
    assert_eq!(names_of(&world, &world::BUDGET).await, ["pg"]);
    assert!(!secret_has(&world, "pool-rep-uri").await);
    assert_eq!(names_of(&world, &world::CLAIM).await, claims);
    assert_eq!(world.object_uid(&world::POD, "pg-0").await, leader);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_deletion_waits_for_the_pods_of_pools_and_follows_the_policy() {
    let (world, _operator, _agents) = healthy_cluster("pools-deleted", with_pools()).await;
    let claim = world.object_uid(&world::CLAIM, "pgdata-pg--shadow-0").await;
    world.delete(&world::CLUSTER, "pg").await;
    world.wait_until_gone(&world::CLUSTER, "pg").await;
    let mut spec = with_pools();
    spec["deletionPolicy"] = json!("Delete");
    world.create("pg", spec).await;
    world.wait_until_healthy("pg").await;
    assert_eq!(world.object_uid(&world::CLAIM, "pgdata-pg--shadow-0").await, claim, "it is adopted");

    let finalizers = |all: Value| json!({"metadata": {"finalizers": all}});
    world.merge(&world::POD, "pg--shadow-0", &finalizers(json!(["tests.matriarch.dev/slow"]))).await;
    world.delete(&world::CLUSTER, "pg").await;
    world.wait_until_gone(&world::POD, "pg-0").await;
    wait::always(Duration::from_secs(1), "the claims stay while a pod ends", async || {
        let claims = names_of(&world, &world::CLAIM).await;
        if claims.len() == 4 { Ok(()) } else { Err(claims) }
    })
    .await;
    world.merge(&world::POD, "pg--shadow-0", &finalizers(Value::Null)).await;
    world.wait_until_gone(&world::CLUSTER, "pg").await;
    assert_eq!(names_of(&world, &world::CLAIM).await, [""; 0]);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_the_api_server_refuses_wrong_pools_and_a_hold_passes_a_refused_or_paused_spec() {
    let (world, _operator, _agents) = healthy_cluster("pools-refused", with_pools()).await;
    let pool = |pool: Value| json!({"pools": [pool]});
    for (edit, words) in [
        (pool(json!({"name": "Big-one", "role": "spare"})), "write up to 10 lower-case letters"),
        (pool(json!({"name": "default", "role": "spare"})), "default is the pool of spec.instances"),
        (pool(json!({"name": "a", "role": "delayed"})), "write for example delay: 1h"),
        (pool(json!({"name": "a", "role": "delayed", "delay": "10s"})), "from 1m to 168h"),
        (pool(json!({"name": "a", "role": "spare", "delay": "1h"})), "stays behind; remove it"),
        (
            pool(json!({"name": "a", "role": "spare", "storage": {"size": "900Mi"}})),
            "write at least storage.size",
        ),
        (
            pool(json!({"name": "a", "role": "spare", "parameters": {"jit": 0}})),
            "write them in postgres.parameters",
        ),
        (
            pool(json!({"name": "a", "role": "reporting", "parameters": {"hot_standby_feedback": "on"}})),
            "always off here",
        ),
        (pool(json!({"name": "shadow", "role": "reporting"})), "spec.pools.role: cannot be changed"),
        (json!({"services": {"read": {"name": "pg--rep"}}}), "is the Service of a reporting pool"),
        (json!({"durability": {"acks": 2}}), "spares count as instances"),
    ] {
        assert_refused(&world, edit, words).await;
    }

    let refused = json!({"podTemplate": {"spec": {"hostname": "x"}}});
    let paused = json!({"podTemplate": null, "paused": true});
    let until = Replay::Until { unix_micros: 1_000_000 };
    for (edit, value, replay) in [(refused, "hold", Replay::Hold), (paused, "1970-01-01T00:00:01Z", until)] {
        let patch =
            json!({"spec": edit, "metadata": {"annotations": {"matriarch.dev/replay-shadow": value}}});
        world.merge(&world::CLUSTER, "pg", &patch).await;
        wait::until("the shadows learn of the annotation", async || {
            let there = member_settings(&world).await.map(|settings| settings.pools["shadow"].replay);
            if there == Some(replay) { Ok(()) } else { Err(there) }
        })
        .await;
    }
    world.edit("pg", json!({"instances": 2, "durability": {"acks": 2}})).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_pool_and_a_cluster_of_the_same_name_never_share_a_claim() {
    let (world, _operator, _agents) = healthy_cluster("pools-named", with_pools()).await;
    let _others = FakeAgents::start(&world, "pg--other");
    world.create("pg--other", spec_with_instances(1)).await;
    world.create("pg--rep", spec_with_instances(1)).await;
    world
        .wait_for_condition("pg--rep", "SpecValid", "False", &["NameTaken", "the StatefulSet pg--rep"])
        .await;
    assert!(world.get(&world::LEASE, "pg--rep").await.is_none());
    world.wait_until_healthy("pg--other").await;

    world.edit("pg", json!({"pools": [{"name": "other", "role": "spare"}]})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["NameTaken", "the StatefulSet pg--other"]).await;
    assert!(!world.get(&world::ROLE, "pg-member").await.unwrap().to_string().contains("pg--other-0"));

    world.delete(&world::CLUSTER, "pg--other").await;
    world.wait_until_gone(&world::CLUSTER, "pg--other").await;
    world.wait_until_gone(&world::STATEFUL_SET, "pg--rep").await;
    for (cluster, words) in [
        ("pg", "pgdata-pg--other-0 has the data of the cluster pg--other"),
        ("pg--rep", "pgdata-pg--rep-0 has the data of the cluster pg,"),
    ] {
        // The operator does not watch the objects of other owners, so it would notice only after a minute.
        world.merge(&world::CLUSTER, cluster, &json!({"metadata": {"labels": {"any": "change"}}})).await;
        world.wait_for_condition(cluster, "SpecValid", "False", &["NameTaken", words]).await;
    }
    let sets = names_of(&world, &world::STATEFUL_SET).await;
    assert!(!sets.iter().any(|set| set == "pg--other" || set == "pg--rep"), "{sets:?}");
}

//! While a cluster is `paused`, the operator leaves it alone and reports the pause in a condition. When the
//! pause ends, the operator applies the changes that were made meanwhile.
//!
//! Fails if, during the pause, the operator writes anything but the status, the settings or the read route.

use std::time::{Duration, Instant};

use api::names;
use serde_json::json;

use crate::corrections::member_settings;
use crate::fixtures::{minimal_spec, settled_cluster};
use crate::operator_process::TestOperator;
use crate::{wait, world};

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_paused_cluster_is_left_alone() {
    let (world, operator, _agents) = settled_cluster("paused", minimal_spec(), 500).await;

    let since = Instant::now();
    world.edit("pg", json!({"paused": true, "instances": 4, "image": "registry.test/other:1"})).await;
    world.wait_for_condition("pg", "Progressing", "False", &["Paused"]).await;
    world.delete(&world::SERVICE, &names::read_service("pg")).await;
    world.merge(&world::STATEFUL_SET, "pg", &json!({"spec": {"revisionHistoryLimit": 3}})).await;
    world.merge(&world::CONFIG_MAP, &names::settings("pg"), &json!({"data": {"more": "x"}})).await;
    world.delete(&world::POD, "pg-2").await;
    tokio::time::sleep(Duration::from_secs(7)).await;
    let writes: Vec<String> = operator.traffic.since(since);
    // The operator still writes the settings ConfigMap, which tells the members that the cluster is paused.
    // It also empties an EndpointSlice that lists a deleted pod (K3).
    let allowed = [
        "PATCH postgresclusters/pg/status",
        "PUT endpointslices/pg-pgread-ipv4",
        "PATCH configmaps/pg-settings",
    ];
    let others: Vec<&String> = writes.iter().filter(|write| !allowed.contains(&write.as_str())).collect();
    assert!(others.is_empty(), "only the status and the pause: {writes:?}");
    assert!(world.get(&world::SERVICE, &names::read_service("pg")).await.is_none());
    let set = world.get(&world::STATEFUL_SET, "pg").await.unwrap();
    assert_eq!(set["spec"]["replicas"], 3);

    // A newly started operator must also leave the paused cluster alone.
    operator.kill();
    let other = TestOperator::start(&world).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(other.traffic.writes().iter().all(|write| write.path.ends_with("/status")));

    world.edit("pg", json!({"paused": null, "image": null})).await;
    world.wait_until_healthy("pg").await;
    world.wait_for_object(&world::SERVICE, &names::read_service("pg")).await;
    assert_eq!(world.get(&world::STATEFUL_SET, "pg").await.unwrap()["spec"]["replicas"], 4);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_pause_reaches_the_members_beside_a_refused_spec() {
    let (world, _operator, _agents) = settled_cluster("paused-refused", minimal_spec(), 500).await;
    world.edit("pg", json!({"postgres": {"hba": ["hostssl all all scram-sha-256"]}})).await;
    for paused in [true, false] {
        world.edit("pg", json!({"paused": paused})).await;
        wait::until("the pause in the settings", async || {
            member_settings(&world).await.filter(|it| it.paused == paused).map(drop).ok_or("unchanged")
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn no_member_stays_aside_for_a_step_that_a_refused_spec_holds_back() {
    let (world, operator, _agents) = settled_cluster("aside-refused", minimal_spec(), 500).await;
    // The operator has asked a standby to leave, and the next edit comes before it deletes that pod.
    operator.kill();
    let mut settings = member_settings(&world).await.unwrap();
    settings.handover_away.insert("pg-2".to_owned());
    let change = json!({"data": {names::SETTINGS_KEY: settings.to_json().unwrap()}});
    world.merge(&world::CONFIG_MAP, &names::settings("pg"), &change).await;
    world.edit("pg", json!({"postgres": {"hba": ["hostssl all all scram-sha-256"]}})).await;
    let _operator = TestOperator::start(&world).await;
    wait::until("the standby may return", async || {
        member_settings(&world).await.filter(|it| it.handover_away.is_empty()).map(drop).ok_or("unchanged")
    })
    .await;
}

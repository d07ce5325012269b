//! An idle cluster causes no writes (L2). The test counts the operator's write requests, including Events. It
//! uses three clusters: a healthy one, one whose members do not start, and one whose spec is refused.
//!
//! The test fails if each reconciliation changes the status, or if an unchanged object is applied again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::names;
use kubernetes::Guarded;
use operator::runner::Reconciler as _;
use serde_json::json;

use crate::fake_agents::FakeAgents;
use crate::fixtures::{minimal_spec, spec_with_instances};
use crate::operator_process::{TestOperator, context, defaults, recorded_calls};
use crate::traffic::Traffic;
use crate::wait;
use crate::world::{CLUSTER, CONFIG_MAP, KINDS, OperatorWorld};

const REST: Duration = Duration::from_secs(11);

async fn versions(world: &OperatorWorld) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for kind in KINDS {
        for object in world.all(&kind).await {
            let metadata = &object["metadata"];
            let key = format!("{} {}", kind.kind, metadata["name"]);
            all.insert(key, metadata["resourceVersion"].to_string());
        }
    }
    all
}

async fn assert_no_writes(operator: &TestOperator, whose: &str) {
    operator.wait_until_quiet(Duration::from_secs(3)).await;
    let since = Instant::now();
    tokio::time::sleep(REST).await;
    let writes = operator.traffic.since(since);
    assert!(writes.is_empty(), "{whose} wrote at rest: {writes:?}");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn l2_a_cluster_at_rest_costs_no_write() {
    let world = OperatorWorld::new("quiet").await;
    let operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", minimal_spec()).await;
    world.create("waiting", spec_with_instances(2)).await;
    let refused = json!({"storage": {"size": "1Gi"}, "podTemplate": {"spec": {"hostname": "x"}}});
    world.create("refused", refused).await;
    world.wait_until_healthy("pg").await;
    world.wait_for_condition("waiting", "Degraded", "True", &["waiting-0, waiting-1"]).await;
    world.wait_for_condition("refused", "SpecValid", "False", &["spec.hostname"]).await;
    assert_no_writes(&operator, "the operator").await;
    let before = versions(&world).await;
    operator.kill();

    // A new operator remembers no earlier writes. It may apply each object once, but must not change any.
    let other = TestOperator::start(&world).await;
    wait::until("every object is applied once", async || {
        let writes: Vec<String> =
            other.traffic.writes().iter().map(crate::traffic::RecordedWrite::summary).collect();
        let all = ["PATCH statefulsets/pg", "PATCH statefulsets/waiting"];
        if all.iter().all(|wanted| writes.iter().any(|write| write == wanted)) { Ok(()) } else { Err(writes) }
    })
    .await;
    assert_no_writes(&other, "another operator").await;
    let mut writes = BTreeMap::<String, usize>::new();
    for write in other.traffic.writes() {
        *writes.entry(write.summary()).or_default() += 1;
    }
    assert!(writes.values().all(|times| *times == 1), "each object once: {writes:?}");
    assert_eq!(versions(&world).await, before, "and none of them changed");
}

/// Waits until the reconciliations of `pg` have ceased, and counts them. Each begins by reading the cluster.
async fn count_reconciliations(operator: &TestOperator) -> usize {
    let count = || operator.traffic.reads_of("postgresclusters/pg");
    wait::until("the last reconciliation", async || {
        let before = count();
        tokio::time::sleep(Duration::from_millis(1500)).await;
        if count() == before { Ok(before) } else { Err(before) }
    })
    .await
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn news_of_roles_and_databases_do_not_reconcile_the_cluster() {
    let world = OperatorWorld::new("unwoken").await;
    let operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", minimal_spec()).await;
    world.wait_until_healthy("pg").await;
    let before = count_reconciliations(&operator).await;

    let settings = names::settings("pg");
    world.merge(&CONFIG_MAP, &settings, &json!({"data": {names::DATABASES_KEY: "digest"}})).await;
    let reports = json!({"databases": [{"uid": "1", "digest": "2"}], "rolesWithoutResource": ["clerk"]});
    world.merge_status(&CLUSTER, "pg", &reports).await.unwrap();
    assert_eq!(count_reconciliations(&operator).await, before);

    world.merge(&CONFIG_MAP, &settings, &json!({"data": {names::SETTINGS_KEY: "{}"}})).await;
    wait::until("the repair of the settings", async || {
        let map = world.get(&CONFIG_MAP, &settings).await.unwrap();
        if map["data"][names::SETTINGS_KEY] == "{}" { Err(map) } else { Ok(()) }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn unchanged_objects_are_not_read_again_to_be_applied() {
    let world = OperatorWorld::new("read-once").await;
    let operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", minimal_spec()).await;
    let cluster = Guarded(Ok(world.wait_until_healthy("pg").await));
    operator.wait_until_quiet(Duration::from_millis(700)).await;
    operator.kill();

    let traffic = Traffic::new(None);
    let context = context(recorded_calls(&traffic).await, defaults());
    // A new operator applies each object once.
    context.reconcile(&cluster).await.unwrap();
    let expected = [
        (format!("secrets/{}", names::ca_secret("pg")), 1),
        (format!("secrets/{}", names::server_secret("pg")), 1),
        (format!("secrets/{}", names::app_secret("pg")), 1),
        (format!("serviceaccounts/{}", names::member_role("pg")), 2),
        (format!("networkpolicies/{}", names::network_policy("pg")), 0),
    ];
    let before: Vec<usize> = expected.iter().map(|(object, _)| traffic.reads_of(object)).collect();
    context.reconcile(&cluster).await.unwrap();
    for ((object, reads), before) in expected.into_iter().zip(before) {
        assert_eq!(traffic.reads_of(&object) - before, reads, "{object}");
    }
}

//! The operator reads a cluster again before reconciling it, because the watch's cached object may be stale.

use std::sync::Arc;

use api::PostgresCluster;
use api::names;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use kubernetes::Guarded;
use operator::reconcile::ReconcileContext;
use operator::runner::Reconciler as _;
use serde_json::json;

use crate::dump::{difference, dump};
use crate::fake_agents::FakeAgents;
use crate::fixtures::spec_with_instances;
use crate::operator_process::{TestOperator, context, defaults, recorded_calls};
use crate::traffic::Traffic;
use crate::wait;
use crate::world::{self, OperatorWorld};

async fn reconcile_cached(context: &Arc<ReconcileContext>, old: &PostgresCluster) {
    // Ignore the result: the test checks only the writes.
    let _ = context.reconcile(&Guarded(Ok(old.clone()))).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn an_old_object_from_the_cache_decides_nothing() {
    let world = OperatorWorld::new("stale").await;
    let operator = TestOperator::start(&world).await;
    let agents = FakeAgents::start(&world, "pg");
    world.create("pg", spec_with_instances(2)).await;
    let old = world.wait_until_healthy("pg").await;
    world.edit("pg", json!({"instances": 3, "postgres": {"parameters": {"work_mem": "8MB"}}})).await;
    world.wait_until_healthy("pg").await;
    operator.wait_until_quiet(std::time::Duration::from_millis(700)).await;
    operator.kill();
    let before = dump(&world).await;

    // The cached object has an outdated spec.
    let traffic = Traffic::new(None);
    let calls = recorded_calls(&traffic).await;
    let context = context(calls.clone(), defaults());
    reconcile_cached(&context, &old).await;
    reconcile_cached(&context, &PostgresCluster { status: None, ..old.clone() }).await;
    let differs = difference(&before, &dump(&world).await);
    assert!(differs.is_empty(), "an old spec was followed:\n{differs}");

    // Delete the cluster. Despite the cached object, the operator must run the finalizer and create nothing.
    drop(agents);
    world.delete(&world::CLUSTER, "pg").await;
    wait::until("the end of the cluster", async || {
        reconcile_cached(&context, &old).await;
        world.get(&world::CLUSTER, "pg").await.map_or(Ok(()), |there| Err(there["metadata"].clone()))
    })
    .await;
    world.wait_until_gone(&world::SERVICE, &names::write_service("pg")).await;
    let writes = traffic.writes().len();
    reconcile_cached(&context, &old).await;
    assert_eq!(traffic.writes().len(), writes, "nothing is written for a cluster that is gone");
    assert!(world.get(&world::STATEFUL_SET, "pg").await.is_none());

    // Create a new cluster with the same name. New objects must belong to it, not to the cached cluster.
    let other = world.create("pg", spec_with_instances(2)).await;
    wait::until("the StatefulSet of the other", async || {
        reconcile_cached(&context, &old).await;
        let set = world.get(&world::STATEFUL_SET, "pg").await;
        let owner = set.map(|set| set["metadata"]["ownerReferences"][0]["uid"].clone());
        if owner == Some(json!(other.uid())) { Ok(()) } else { Err(owner) }
    })
    .await;
    let settings = calls.get::<ConfigMap>(&world.namespace, &names::settings("pg")).await.unwrap().unwrap();
    let settings = api::MemberSettings::from_json(&settings.data.unwrap()[names::SETTINGS_KEY]).unwrap();
    assert_eq!(settings.cluster.identity, old.uid().unwrap(), "the data is that of the first (K15)");
    assert_eq!(settings.cluster.uid, other.uid().unwrap());
}

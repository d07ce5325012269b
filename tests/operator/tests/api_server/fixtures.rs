//! Shared starting points: a namespace with an operator, fake agents and a healthy cluster `pg`.

use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::fake_agents::FakeAgents;
use crate::operator_process::TestOperator;
use crate::world::{self, OperatorWorld};

/// The smallest valid spec. `instances` defaults to 3.
pub(crate) fn minimal_spec() -> Value {
    json!({"storage": {"size": "1Gi"}})
}

pub(crate) fn spec_with_instances(instances: u32) -> Value {
    let mut spec = json!({"storage": {"size": "1Gi"}, "instances": instances});
    if instances == 2 {
        spec["durability"] = json!({"whenShort": "continue"});
    }
    spec
}

/// The spec of one member that restores a backup up to the position `lsn`.
pub(crate) fn restoring(lsn: &str) -> Value {
    let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
    json!({"storage": {"size": "1Gi"}, "instances": 1,
        "backup": {"repositories": [{"name": "main", "encryptionSecret": "key", "s3": s3}]},
        "bootstrap": {"restore": {"repository": "main", "target": {"lsn": lsn}}}})
}

/// Asserts that the API server refuses this edit of the spec of `pg` with a message that contains `words`.
pub(crate) async fn assert_refused(world: &OperatorWorld, edit: Value, words: &str) {
    let (api, patch) = (world.dynamic(&world::CLUSTER), json!({"spec": edit}));
    let edited = api.patch("pg", &PatchParams::default(), &Patch::Merge(&patch)).await;
    let error = edited.map(drop).expect_err("the edit is refused").to_string();
    assert!(error.contains(words), "{edit}: {error}");
}

/// Creates the cluster `pg` in a new namespace, and waits until it is healthy. The operator and the agents
/// run until they are dropped.
pub(crate) async fn healthy_cluster(topic: &str, spec: Value) -> (OperatorWorld, TestOperator, FakeAgents) {
    let world = OperatorWorld::new(topic).await;
    let operator = TestOperator::start(&world).await;
    let agents = FakeAgents::start(&world, "pg");
    world.create("pg", spec).await;
    world.wait_until_healthy("pg").await;
    (world, operator, agents)
}

/// Like [`healthy_cluster`], but also waits until the operator has written nothing for `quiet_ms`.
pub(crate) async fn settled_cluster(
    topic: &str,
    spec: Value,
    quiet_ms: u64,
) -> (OperatorWorld, TestOperator, FakeAgents) {
    let (world, operator, agents) = healthy_cluster(topic, spec).await;
    operator.wait_until_quiet(Duration::from_millis(quiet_ms)).await;
    (world, operator, agents)
}

pub(crate) async fn cluster_without_agents(topic: &str) -> (OperatorWorld, TestOperator) {
    let (world, operator, agents) = settled_cluster(topic, spec_with_instances(1), 500).await;
    drop(agents);
    (world, operator)
}

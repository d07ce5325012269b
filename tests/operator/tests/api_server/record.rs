//! The operator never replaces a lost record with an empty one while data may exist. An empty record would
//! let a member run initdb (K15, K20).

use std::time::Duration;

use api::names;
use kube::api::DeleteParams;
use kubernetes::record::RECORD_ANNOTATION;
use serde_json::json;

use crate::fixtures::{healthy_cluster, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

/// Long enough for a reconciliation after a watch event, and for the requeue five seconds later.
const OBSERVATION_TIME: Duration = Duration::from_secs(7);

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_lost_record_is_reported_and_never_created_anew() {
    let (world, operator, agents) = healthy_cluster("lost", spec_with_instances(2)).await;
    drop(agents);
    world.delete(&world::LEASE, "pg").await;
    world.wait_for_condition("pg", "Ready", "Unknown", &["RecordLost", "volumes exist"]).await;
    assert_eq!(world.status("pg").await.operator.phase, Some(api::Phase::Degraded));
    world.assert_record_stays_missing("pg", OBSERVATION_TIME).await;

    // A new operator does not create the record either, even when only the volumes are left.
    operator.kill();
    world.dynamic(&world::STATEFUL_SET).delete("pg", &DeleteParams::foreground()).await.unwrap();
    wait::until("the end of the pods", async || {
        let pods = world.pods("pg").await.len();
        if pods == 0 && world.get(&world::STATEFUL_SET, "pg").await.is_none() { Ok(()) } else { Err(pods) }
    })
    .await;
    let _other = TestOperator::start(&world).await;
    world.wait_for_object(&world::STATEFUL_SET, "pg").await;
    world.assert_record_stays_missing("pg", OBSERVATION_TIME).await;
    world.wait_for_condition("pg", "Ready", "False", &["RecordLost"]).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn an_edited_record_is_reported_and_left_alone() {
    let (world, _operator, agents) = healthy_cluster("tampered", spec_with_instances(1)).await;
    drop(agents);
    let was = world.get(&world::LEASE, "pg").await.unwrap();
    world.merge(&world::LEASE, "pg", &json!({"metadata": {"annotations": {RECORD_ANNOTATION: "{}"}}})).await;
    world.wait_for_condition("pg", "Ready", "Unknown", &["RecordLost", "not usable"]).await;
    let record = was["metadata"]["annotations"][RECORD_ANNOTATION].clone();
    let undo = json!({"metadata": {"annotations": {RECORD_ANNOTATION: record}}});
    world.merge(&world::LEASE, "pg", &undo).await;
    world.wait_for_condition("pg", "Ready", "True", &[]).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_record_of_another_cluster_is_not_taken() {
    let world = OperatorWorld::new("foreign").await;
    let _operator = TestOperator::start(&world).await;
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": names::lease("pg")},
        "spec": {"holderIdentity": "somebody"}});
    world.create_object(&world::LEASE, lease).await;
    world.create("pg", spec_with_instances(1)).await;
    world.wait_for_condition("pg", "Ready", "False", &["RecordLost", "not usable"]).await;
    wait::always(OBSERVATION_TIME, "the Lease of somebody", async || {
        let lease = world.get(&world::LEASE, "pg").await.unwrap();
        if lease["spec"]["holderIdentity"] == "somebody" { Ok(()) } else { Err(lease) }
    })
    .await;
}

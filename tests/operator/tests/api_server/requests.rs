//! A switchover that an annotation asks for runs at most once, can be withdrawn, and is reported.

use api::requests::{Request as _, RequestReason, Switchover};
use api::{MemberSettings, names};
use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use serde_json::json;

use crate::fake_agents::FakeAgents;
use crate::fixtures::{healthy_cluster, minimal_spec};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

async fn wait_for_reason(world: &OperatorWorld, reason: RequestReason) {
    wait::until(&format!("the switchover is {reason:?}"), async || {
        let status = Switchover::status(&world.cluster("pg").await).cloned();
        if status.as_ref().is_some_and(|status| status.reason == reason) { Ok(()) } else { Err(status) }
    })
    .await;
}

async fn wait_for_event(world: &OperatorWorld, reason: &str) {
    wait::until(&format!("the Event {reason}"), async || {
        let events = world.api::<Event>().list(&ListParams::default()).await.unwrap();
        let reasons: Vec<String> = events.into_iter().filter_map(|event| event.reason).collect();
        if reasons.iter().any(|there| there == reason) { Ok(()) } else { Err(reasons) }
    })
    .await;
}

async fn is_passed_on(world: &OperatorWorld) -> bool {
    let map = world.get(&world::CONFIG_MAP, &names::settings("pg")).await.unwrap();
    MemberSettings::from_json(map["data"][names::SETTINGS_KEY].as_str().unwrap())
        .unwrap()
        .switchover
        .is_some()
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_switchover_is_withdrawn_despite_a_refused_spec_and_runs_while_the_operator_is_down() {
    let (world, operator, agents) = healthy_cluster("switchover", minimal_spec()).await;
    drop(agents);
    let request = Switchover { epoch: 1, to: Some("pg-2".to_owned()) };
    world.merge(&world::CLUSTER, "pg", &request.patch()).await;
    wait_for_reason(&world, RequestReason::InProgress).await;
    assert!(is_passed_on(&world).await);

    let mut withdrawal = Switchover::withdrawal();
    withdrawal["spec"] = json!({"resources": {"limits": {"memory": "256Mi"}}, "postgres": {"parameters": {"shared_buffers": "1GB"}}});
    world.merge(&world::CLUSTER, "pg", &withdrawal).await;
    wait_for_event(&world, "RequestWithdrawn").await;
    assert_eq!(world.condition("pg", "SpecValid").await.0, "False");
    assert!(!is_passed_on(&world).await && world.status("pg").await.operator.requests.is_empty());

    world.merge(&world::CLUSTER, "pg", &request.patch()).await;
    wait_for_reason(&world, RequestReason::Blocked).await;
    world.edit("pg", json!({"resources": null, "postgres": null})).await;
    wait_for_reason(&world, RequestReason::InProgress).await;
    operator.kill();
    let _agents = FakeAgents::start(&world, "pg");
    wait::until("pg-2 leads", async || {
        let master = world.status("pg").await.leader.master;
        if master.as_deref() == Some("pg-2") { Ok(()) } else { Err(master) }
    })
    .await;
    let _operator = TestOperator::start(&world).await;
    wait_for_reason(&world, RequestReason::Completed).await;
    wait_for_event(&world, "RequestDone").await;
    assert!(!is_passed_on(&world).await);
    assert_eq!(world.status("pg").await.leader.epoch, Some(2));
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_switchover_in_the_manifest_of_a_new_cluster_does_not_run() {
    let world = OperatorWorld::new("old-request").await;
    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    let annotations = json!({Switchover::ANNOTATION: Switchover { epoch: 1, to: None }.write()});
    let manifest = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
        "metadata": {"name": "pg", "annotations": annotations}, "spec": minimal_spec()});
    world.create_from_manifest(&manifest).await;
    world.wait_until_healthy("pg").await;
    wait_for_reason(&world, RequestReason::CreatedWithCluster).await;
    wait_for_event(&world, "RequestRefused").await;
    assert!(!is_passed_on(&world).await);
    assert_eq!(world.status("pg").await.leader.epoch, Some(1));
}

//! A cluster whose agent is older than the last release is held until it has been stopped.

use api::names;
use operator::config::Defaults;
use serde_json::{Value, json};

use crate::fake_agents::FakeAgents;
use crate::fixtures::spec_with_instances;
use crate::operator_process::{TestOperator, defaults};
use crate::storage::{bind_claims, create_class};
use crate::wait;
use crate::world::{CLAIM, CONFIG_MAP, OperatorWorld, STATEFUL_SET};

const OLD_AGENT: &str = "registry.test/matriarch:older";

/// The StatefulSet's spec, the settings and the stored templates.
async fn written(world: &OperatorWorld) -> Value {
    let set = world.get(&STATEFUL_SET, "pg").await.unwrap();
    let settings = world.get(&CONFIG_MAP, &names::settings("pg")).await.unwrap();
    let templates = world.get(&CONFIG_MAP, &names::last_good_template("pg")).await.unwrap();
    json!([set["spec"], settings["data"], templates["data"]])
}

/// Changes the stored choices as if an operator before the last release had made them.
pub(crate) async fn store_old_agent(world: &OperatorWorld) {
    let mut choices: Value =
        serde_json::from_str(written(world).await[2]["choices.json"].as_str().unwrap()).unwrap();
    choices["agentRevision"] = json!(4);
    choices["agentImage"] = json!(OLD_AGENT);
    let patch = json!({"data": {"choices.json": choices.to_string()}});
    world.merge(&CONFIG_MAP, &names::last_good_template("pg"), &patch).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_held_cluster_only_grows_and_stops_and_then_starts_with_the_current_agent() {
    let world = OperatorWorld::new("hold").await;
    let older = Defaults { agent_image: OLD_AGENT.to_owned(), ..defaults() };
    let operator = TestOperator::start_with(&world, older, None).await;
    let _agents = FakeAgents::start(&world, "pg");
    let mut spec = spec_with_instances(1);
    spec["storage"] = json!({"size": "1Gi", "storageClass": create_class(&world, true).await});
    world.create("pg", spec).await;
    world.wait_until_healthy("pg").await;
    bind_claims(&world, "1Gi").await;
    operator.wait_until_quiet(std::time::Duration::from_millis(500)).await;
    operator.kill();
    store_old_agent(&world).await;
    let before = (written(&world).await, world.pod_uids("pg").await);

    world.edit("pg", json!({"storage": {"size": "2Gi"}, "resources": {"requests": {"cpu": "2"}}})).await;
    let _operator = TestOperator::start(&world).await;
    world.wait_for_condition("pg", "AgentOutdated", "True", &["AgentTooOld", "instances: 0"]).await;
    wait::until("a larger claim", async || {
        let request = world.get(&CLAIM, "pgdata-pg-0").await.unwrap()["spec"]["resources"].clone();
        if request["requests"]["storage"] == "2Gi" { Ok(()) } else { Err(request) }
    })
    .await;
    assert_eq!((written(&world).await, world.pod_uids("pg").await), before);

    world.edit("pg", json!({"instances": 0})).await;
    world.wait_for_condition("pg", "Ready", "False", &["Stopped"]).await;
    world.edit("pg", json!({"instances": 1})).await;
    world.wait_until_healthy("pg").await;
    let after = json!([written(&world).await, world.pods("pg").await]).to_string();
    assert!(!after.contains(OLD_AGENT), "{after}");
}

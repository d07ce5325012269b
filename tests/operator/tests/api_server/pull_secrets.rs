//! The operator shares a ServiceAccount's list of pull Secrets with other controllers, such as OpenShift's.

use std::time::Duration;

use serde_json::json;

use crate::fake_agents::FakeAgents;
use crate::fixtures::spec_with_instances;
use crate::operator_process::{TestOperator, defaults};
use crate::wait;
use crate::world::{OperatorWorld, SERVICE_ACCOUNT};

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_foreign_pull_secrets_stay_and_ours_can_be_withdrawn() {
    let world = OperatorWorld::new("pull-secrets").await;
    let start = async |secrets: &[&str]| {
        let mut defaults = defaults();
        defaults.platform.image_pull_secrets = secrets.iter().map(|it| (*it).to_owned()).collect();
        TestOperator::start_with(&world, defaults, None).await
    };
    let listed = async || world.get(&SERVICE_ACCOUNT, "pg-member").await.unwrap()["imagePullSecrets"].clone();
    let operator = start(&["old"]).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", spec_with_instances(1)).await;
    world.wait_until_healthy("pg").await;
    let both = json!([{"name": "old"}, {"name": "foreign"}]);
    world.merge(&SERVICE_ACCOUNT, "pg-member", &json!({"imagePullSecrets": both})).await;
    operator.wait_until_quiet(Duration::from_secs(2)).await;
    assert_eq!(listed().await, both);

    operator.kill();
    let operator = start(&["new"]).await;
    wait::until("the new list", async || {
        let list = listed().await;
        if list == json!([{"name": "foreign"}, {"name": "new"}]) { Ok(()) } else { Err(list) }
    })
    .await;

    operator.kill();
    let operator = start(&[]).await;
    world.edit("pg", json!({"instances": 2, "durability": {"whenShort": "continue"}})).await;
    world.wait_until_healthy("pg").await;
    operator.wait_until_quiet(Duration::from_secs(2)).await;
    assert_eq!(listed().await, json!([{"name": "foreign"}]));
}

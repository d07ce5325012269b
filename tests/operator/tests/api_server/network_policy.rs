//! The members' NetworkPolicy exists when it is enabled, but never beside a policy of the user.
//!
//! Fails if the policy stays after `enabled: false`, if it opens a port that the user's policy closes, or if the
//! operator watches only its own policies.

use api::names;
use serde_json::json;

use crate::operator_process::Operator;
use crate::wait;
use crate::world::{self, World};

async fn until_there(world: &World, wanted: bool, what: &str) {
    wait::until(what, || async {
        let there = world.get(&world::NETWORK_POLICY, &names::network_policy("pg")).await;
        if there.is_some() == wanted { Ok(()) } else { Err(there) }
    })
    .await;
}

#[tokio::test]
async fn it_goes_and_comes_with_the_spec_and_with_the_users_own() {
    let world = World::new("policy").await;
    let _operator = Operator::start(&world).await;
    world.create("pg", json!({"storage": {"size": "1Gi"}})).await;
    until_there(&world, true, "a policy by default").await;

    world.edit("pg", json!({"networkPolicy": {"enabled": false}})).await;
    until_there(&world, false, "no policy when it is switched off").await;
    world.edit("pg", json!({"networkPolicy": null})).await;
    until_there(&world, true, "a policy again").await;

    let users = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "only-the-shop"},
        "spec": {"podSelector": {"matchLabels": {names::labels::CLUSTER: "pg"}},
            "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "shop"}}}]}]},
    });
    let policies = world.dynamic(&world::NETWORK_POLICY);
    policies
        .create(&kube::api::PostParams::default(), &serde_json::from_value(users).unwrap())
        .await
        .unwrap();
    until_there(&world, false, "the user's policy alone").await;
    world.delete(&world::NETWORK_POLICY, "only-the-shop").await;
    until_there(&world, true, "a policy when the user has none").await;
}

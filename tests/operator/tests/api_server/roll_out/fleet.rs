//! Tests that a new default image reaches only five clusters at a time.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ConfigMap;
use kubernetes::pods::PodFacts;
use operator::dereference::choices::Choices;

use super::*;
use crate::fake_agents::take_turn;

const CLUSTERS: usize = 50;
const PATIENCE: Duration = Duration::from_secs(600);

async fn start(world: &OperatorWorld, image: &str) -> TestOperator {
    let mut defaults = defaults();
    defaults.images.insert(17, image.to_owned());
    TestOperator::start_with(world, defaults, None).await
}

/// The ConfigMaps of the clusters that were given `image`.
async fn given(world: &OperatorWorld, image: &str) -> Vec<(String, Choices)> {
    let maps = world.calls.list::<ConfigMap>(&world.namespace, "").await.unwrap();
    let all = maps.iter().filter_map(|map| Some((map.name_any(), Choices::from_config_map(map)?)));
    all.filter(|(_, choices)| choices.image.as_deref() == Some(image)).collect()
}

async fn count_ready(world: &OperatorWorld, image: &str) -> usize {
    let pods = world.calls.list::<Pod>(&world.namespace, "").await.unwrap();
    pods.iter().filter(|pod| image_of(pod) == image && PodFacts::of(pod).unwrap().ready == Some(true)).count()
}

/// Plays kubelets and agents until `wanted` clusters run `image`, of which at most `at_once` may be on their way.
async fn roll_out(world: &OperatorWorld, image: &str, wanted: usize, at_once: usize) {
    wait::until_within(PATIENCE, image, async || {
        let begun = given(world, image).await;
        let ready = count_ready(world, image).await;
        assert!(begun.len() <= ready + at_once, "{} have begun, and {ready} are ready", begun.len());
        for (map, _) in begun {
            Box::pin(take_turn(world, map.trim_end_matches("-template"))).await;
        }
        if ready >= wanted { Ok(()) } else { Err(ready) }
    })
    .await;
}

/// Starts an operator as if `minutes` had passed without one, and expects the image in `wanted` clusters.
async fn restart_after(world: &OperatorWorld, image: &str, minutes: i64, wanted: usize) -> TestOperator {
    for (name, mut choices) in given(world, image).await {
        choices.place.as_mut().unwrap().granted_at = Timestamp::now() - SignedDuration::from_mins(minutes);
        let (key, value) = choices.to_data().unwrap();
        world.merge(&world::CONFIG_MAP, &name, &json!({"data": {key: value}})).await;
    }
    let operator = start(world, image).await;
    wait::until_within(PATIENCE, "new pods", async || {
        let pods = world.calls.list::<Pod>(&world.namespace, "").await.unwrap();
        let count = pods.iter().filter(|pod| image_of(pod) == image).count();
        if count >= wanted { Ok(()) } else { Err(count) }
    })
    .await;
    operator.wait_until_quiet(Duration::from_secs(4)).await;
    assert_eq!(given(world, image).await.len(), wanted, "after {minutes} minutes");
    operator
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_bad_image_reaches_five_of_fifty_clusters_a_day_and_a_good_one_all() {
    let world = OperatorWorld::new("fleet").await;
    let operator = start(&world, GOOD_IMAGE).await;
    for number in 0..CLUSTERS {
        world.create(&format!("pg{number:02}"), spec_with_instances(1)).await;
    }
    roll_out(&world, GOOD_IMAGE, CLUSTERS, CLUSTERS).await;
    for name in (0..CLUSTERS).map(|number| format!("pg{number:02}")) {
        let _agents = FakeAgents::start(&world, &name);
        world.wait_until_healthy(&name).await;
    }
    operator.kill();

    // Without the fake kubelets, new pods wait as they do while the registry is away.
    let bad = format!("registry.test/{MISSING_IMAGE}:17.7");
    restart_after(&world, &bad, 0, 5).await.kill();
    world.wait_for_condition("pg49", "UpdateWaiting", "True", &["Queued"]).await;
    let operator = restart_after(&world, &bad, 23 * 60, 5).await;
    let agents = FakeAgents::start(&world, "pg00");
    world.wait_for_condition("pg00", "RollOutHalted", "True", &[]).await;
    world.wait_for_condition("pg00", "Ready", "True", &[]).await;
    operator.wait_until_quiet(Duration::from_secs(3)).await;
    assert_eq!(world.condition("pg00", "UpdateBlocking").await.0, "True");
    assert_eq!(given(&world, &bad).await.len(), 5);
    drop((operator, agents));

    let good = "registry.test/postgres:17.8";
    for wanted in [20, CLUSTERS] {
        let _operator = start(&world, good).await;
        roll_out(&world, good, wanted, 5).await;
    }
}

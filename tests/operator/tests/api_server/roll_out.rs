//! Tests roll-outs of a new pod template, and upgrades of the operator.
//! - If a bad template halts a roll-out, the operator uses the last good template until the spec changes
//!   (K12).
//! - A newer operator keeps a cluster's major version. It rolls out a new default PostgreSQL image in a
//!   maintenance window, and changes the agent image only when members are replaced anyway (K24).

mod fleet;
mod successors;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, PostParams};
use serde_json::json;

use crate::dump::{difference, dump};
use crate::fake_agents::{FakeAgents, MISSING_IMAGE, NO_NODE};
use crate::fixtures::{healthy_cluster, minimal_spec, settled_cluster, spec_with_instances};
use crate::operator_process::{TestOperator, defaults};
use crate::wait;
use crate::world::{self, OperatorWorld};

const GOOD_IMAGE: &str = "registry.test/postgres:17.6";

fn image_of(pod: &Pod) -> String {
    pod.spec.as_ref().unwrap().containers[0].image.clone().unwrap_or_default()
}

async fn template_image(world: &OperatorWorld) -> String {
    let set = world.get(&world::STATEFUL_SET, "pg").await.unwrap();
    set["spec"]["template"]["spec"]["containers"][0]["image"].as_str().unwrap().to_owned()
}

async fn wait_for_template_image(world: &OperatorWorld, wanted: &str) {
    wait::until(&format!("{wanted} in the StatefulSet"), async || {
        let is = template_image(world).await;
        if is == wanted { Ok(()) } else { Err(is) }
    })
    .await;
}

async fn images(world: &OperatorWorld) -> Vec<(String, String)> {
    world.pods("pg").await.iter().map(|pod| (pod.name_any(), image_of(pod))).collect()
}

async fn wait_until_all_run(world: &OperatorWorld, image: &str) {
    wait::until_within(Duration::from_secs(120), &format!("{image} everywhere"), async || {
        let there = images(world).await;
        if there.len() == 3 && there.iter().all(|(_, is)| is == image) { Ok(()) } else { Err(there) }
    })
    .await;
    world.wait_until_healthy("pg").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k12_a_bad_image_is_reverted_and_no_other_member_gets_it() {
    let (world, _operator, _agents) = healthy_cluster("bad", minimal_spec()).await;
    let bad = format!("registry.test/{MISSING_IMAGE}:1");
    world.edit("pg", json!({"image": bad})).await;
    wait::until("one member with the bad image", async || {
        let there = images(&world).await;
        if there.iter().any(|(_, is)| *is == bad) { Ok(()) } else { Err(there) }
    })
    .await;
    // The operator reports a bad image after half a minute.
    let halted = world.wait_for_condition("pg", "RollOutHalted", "True", &["FirstMemberUnhealthy"]).await;
    assert!(halted.contains("pg-2") && halted.contains(&bad), "{halted}");
    assert_eq!(template_image(&world).await, GOOD_IMAGE, "the last good template");
    // A pod that is recreated while the roll-out is halted gets the good image.
    world.delete(&world::POD, "pg-1").await;
    wait::always(Duration::from_secs(3), "at most one bad member", async || {
        let there = images(&world).await;
        let others = there.iter().filter(|(pod, is)| *is == bad && pod != "pg-2").count();
        if others == 0 { Ok(()) } else { Err(there) }
    })
    .await;
    wait_until_all_run(&world, GOOD_IMAGE).await;
    assert_eq!(world.condition("pg", "RollOutHalted").await.0, "True", "until the spec changes");

    world.edit("pg", json!({"image": null})).await;
    wait::until("the end of the halt", async || {
        let (status, _, message) = world.condition("pg", "RollOutHalted").await;
        if status == "True" { Err(message) } else { Ok(()) }
    })
    .await;
    wait_until_all_run(&world, GOOD_IMAGE).await;
}

/// Fails if the operator treats a pod that waits for a node as failed. Also fails if the roll-out does not
/// continue once the node exists.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k12_a_change_waits_for_an_autoscalers_node_and_goes_on_when_it_is_there() {
    let (world, _operator, _agents) = healthy_cluster("autoscaled", spec_with_instances(2)).await;
    let selector = json!({"pool": world.namespace});
    world.edit("pg", json!({"scheduling": {"nodeSelector": selector}})).await;
    // After half a minute, the operator reports why a pod is waiting.
    wait::until_within(Duration::from_secs(120), "a member that waits for a node", async || {
        let (_, _, message) = world.condition("pg", "Degraded").await;
        let words = format!("pg-1 (waits for a node: {NO_NODE})");
        if message.contains(&words) { Ok(()) } else { Err(message) }
    })
    .await;
    world.wait_for_condition("pg", "Progressing", "True", &["pg-1 is not ready", NO_NODE]).await;
    wait::always(Duration::from_secs(5), "a change that stays", async || {
        let (halted, ..) = world.condition("pg", "RollOutHalted").await;
        let set = world.get(&world::STATEFUL_SET, "pg").await.unwrap();
        let wanted = &set["spec"]["template"]["spec"]["nodeSelector"];
        if halted != "True" && *wanted == selector { Ok(()) } else { Err((halted, wanted.clone())) }
    })
    .await;

    let node = json!({"metadata": {"name": world.namespace, "labels": selector}});
    let nodes = Api::<Node>::all(world.calls.client().clone());
    nodes.create(&PostParams::default(), &serde_json::from_value(node).unwrap()).await.unwrap();
    world.wait_until_healthy("pg").await;
    let fits = |pod: &Pod| pod.spec.as_ref().unwrap().node_selector.is_some();
    assert!(world.pods("pg").await.iter().all(fits), "every member has the change");
    nodes.delete(&world.namespace, &DeleteParams::default()).await.unwrap();
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_good_image_is_rolled_out_with_the_primary_last() {
    let (world, _operator, _agents) = healthy_cluster("good", minimal_spec()).await;
    let new = "registry.test/postgres:17.7";
    world.edit("pg", json!({"image": new})).await;
    let mut order = Vec::<String>::new();
    wait::until_within(Duration::from_secs(120), "the new image everywhere", async || {
        let there = images(&world).await;
        for (pod, is) in &there {
            if is == new && !order.contains(pod) {
                order.push(pod.clone());
            }
        }
        if order.len() == 3 { Ok(()) } else { Err(there) }
    })
    .await;
    assert_eq!(order, ["pg-2", "pg-1", "pg-0"], "standbys from the highest ordinal, the primary last");
    world.wait_until_healthy("pg").await;
    assert_ne!(world.status("pg").await.leader.master.as_deref(), Some("pg-0"), "it switched over before");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k24_another_operator_changes_no_cluster_at_rest() {
    let (world, operator, _agents) = settled_cluster("pins", minimal_spec(), 700).await;
    let before = dump(&world).await;
    let pods = world.pod_uids("pg").await;
    operator.kill();

    let mut newer = defaults();
    newer.major = 18;
    newer.agent_image = "registry.test/matriarch:2".to_owned();
    let other = TestOperator::start_with(&world, newer, None).await;
    let _more = FakeAgents::start(&world, "new");
    world.create("new", spec_with_instances(1)).await;
    let new = world.wait_until_healthy("new").await.status.unwrap().operator.pinned.unwrap();
    assert_eq!((new.version, new.image.as_deref()), (18, Some("registry.test/postgres:18.1")));
    assert_eq!(new.agent_image, "registry.test/matriarch:2");
    other.wait_until_quiet(Duration::from_millis(700)).await;
    let mut after = dump(&world).await;
    after.retain(|key, _| !key.contains("/new") && !key.contains("-new-"));
    let differs = difference(&before, &after);
    assert!(differs.is_empty(), "a newer operator changed a cluster at rest:\n{differs}");
    let now = world.pod_uids("pg").await;
    assert_eq!(now, pods);

    // An image in the spec overrides the operator's default. Removing it from the spec restores the default.
    world.edit("pg", json!({"image": "registry.test/own:1"})).await;
    wait_for_template_image(&world, "registry.test/own:1").await;
    world.edit("pg", json!({"image": null})).await;
    wait_for_template_image(&world, GOOD_IMAGE).await;
}

/// Members have write access to the status, so the pods' images must not come from `status.pinned`.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k24_a_member_that_writes_the_status_chooses_no_image() {
    let (world, operator, _agents) = settled_cluster("status", minimal_spec(), 700).await;
    // Stop the operator, so that it cannot repair the status before the spec changes.
    operator.kill();
    let evil = json!({"pinned": {"version": 17, "image": "evil", "agentImage": "evil"}});
    world.merge_status(&world::CLUSTER, "pg", &evil).await.unwrap();
    world.edit("pg", json!({"resources": {"requests": {"cpu": "200m"}}})).await;

    let _other = TestOperator::start(&world).await;
    wait::until("the next template", async || {
        let set = world.get(&world::STATEFUL_SET, "pg").await.unwrap();
        let pod = &set["spec"]["template"]["spec"];
        if pod["containers"][0]["resources"]["requests"]["cpu"] != "200m" {
            return Err(pod.clone());
        }
        assert_eq!(pod["containers"][0]["image"], GOOD_IMAGE);
        assert_eq!(pod["initContainers"][0]["image"], defaults().agent_image);
        Ok(())
    })
    .await;
}

/// Fails if the operator keeps the old image, ignores the maintenance window, or does not reconcile when the
/// window opens.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_new_default_image_is_rolled_out_when_the_window_opens() {
    const NEW: &str = "registry.test/postgres:17.7";
    let (world, operator, _agents) = settled_cluster("window", minimal_spec(), 700).await;
    operator.kill();

    // A maintenance window opens on a full minute. Leave at least 20 s to check that the update waits.
    let now = jiff::Timestamp::now().as_second();
    let opens = jiff::Timestamp::from_second((now + 20).div_euclid(60) * 60 + 60).unwrap();
    let closes = opens + jiff::SignedDuration::from_mins(60);
    let window = format!("{}-{} UTC", opens.strftime("%H:%M"), closes.strftime("%H:%M"));
    world.edit("pg", json!({"update": {"maintenanceWindows": [window]}})).await;
    let mut newer = defaults();
    newer.images.insert(17, NEW.to_owned());
    newer.agent_image = "registry.test/matriarch:2".to_owned();
    let _other = TestOperator::start_with(&world, newer, None).await;
    let waits =
        world.wait_for_condition("pg", "UpdateWaiting", "True", &["OutsideWindow", NEW, GOOD_IMAGE]).await;
    assert!(waits.contains(&opens.strftime("opens on %a %Y-%m-%d %H:%M UTC").to_string()), "{waits}");
    assert_eq!(template_image(&world).await, GOOD_IMAGE);
    assert!(jiff::Timestamp::now() < opens, "the window opened before the test could see the wait");

    wait_until_all_run(&world, NEW).await;
    assert!(jiff::Timestamp::now() >= opens);
    let pinned = world.status("pg").await.operator.pinned.unwrap();
    assert_eq!(
        (pinned.image.as_deref(), pinned.agent_image.as_str()),
        (Some(NEW), "registry.test/matriarch:2")
    );
    let (status, ..) = world.condition("pg", "UpdateWaiting").await;
    assert_ne!(status, "True");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_volume_fault_and_its_timeout_replace_no_pod() {
    let spec = crate::fixtures::spec_with_instances(1);
    let (world, _operator, agents) = crate::fixtures::healthy_cluster("fault", spec).await;
    let (pods, timeout) = (world.pod_uids("pg").await, |text| json!({"failover": {"volumeTimeout": text}}));
    for text in ["9s", "never"] {
        crate::fixtures::assert_refused(&world, timeout(text), "or 0s for never").await;
    }
    for text in ["0s", "10s"] {
        world.edit("pg", timeout(text)).await;
    }
    world.wait_until_healthy("pg").await;
    drop(agents);
    let report = json!({"members": [{"name": "pg-0", "volumeFault": "Stalled"}]});
    world.merge_status(&world::CLUSTER, "pg", &report).await.unwrap();
    world.wait_for_condition("pg", "Ready", "False", &["VolumeFaulty", "pg-0 (Stalled)"]).await;
    assert_eq!(
        (world.status("pg").await.operator.faulty_volumes.len(), world.pod_uids("pg").await),
        (1, pods)
    );
}

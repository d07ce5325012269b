//! Tests the operator's writes in a major upgrade, and the rules that admit them. The tests play the leader.

use std::time::Duration;

use api::major_upgrade::{UpgradeStatus, UpgradeStep as Step};
use api::{MemberSettings, Phase, names};
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::fake_agents::FakeAgents;
use crate::fixtures::{assert_refused, healthy_cluster};
use crate::operator_process::{TestOperator, defaults};
use crate::wait;
use crate::world::{self, IDENTITY, OperatorWorld};

const OLD: &str = "registry.test/postgres:17.6";
const NEW: &str = "registry.test/postgres:18.1";

async fn cluster_of_17() -> (OperatorWorld, TestOperator, FakeAgents) {
    healthy_cluster("major", json!({"storage": {"size": "1Gi"}, "instances": 2, "durability": {"whenShort": "continue"}, "version": 17})).await
}

fn request() -> Value {
    json!({"version": 18, "update": {"major": {"to": 18, "withoutBackup": true}}})
}

/// Before the first step, every member is replaced. On a busy machine, that alone can take the usual timeout.
async fn wait_for_step(world: &OperatorWorld, step: Step) -> UpgradeStatus {
    wait::until_within(3 * wait::TIMEOUT, &format!("the step {step:?}"), async || {
        let status = world.status("pg").await;
        status.operator.upgrade.clone().filter(|it| it.step == step).ok_or_else(|| format!("{status:?}"))
    })
    .await
}

async fn wait_for_settings(world: &OperatorWorld, what: &str, fit: impl Fn(&MemberSettings) -> bool) {
    wait::until(what, async || {
        let map = world.get(&world::CONFIG_MAP, &names::settings("pg")).await.unwrap();
        let text = map["data"][names::SETTINGS_KEY].as_str().unwrap().to_owned();
        if fit(&MemberSettings::from_json(&text).unwrap()) { Ok(()) } else { Err(text) }
    })
    .await;
}

/// The images of all containers of all pods.
async fn images(world: &OperatorWorld) -> Vec<String> {
    let pods = world.pods("pg").await.into_iter();
    pods.flat_map(|pod| pod.spec.unwrap().containers).filter_map(|it| it.image).collect()
}

async fn wait_until_only(world: &OperatorWorld, image: &str) {
    wait::until(image, async || {
        let all = images(world).await;
        if all == [image; 2] { Ok(()) } else { Err(all) }
    })
    .await;
    world.wait_until_healthy("pg").await;
}

async fn report(world: &OperatorWorld, report: Value) {
    world.merge_status(&world::CLUSTER, "pg", &json!({"upgradeReport": report})).await.unwrap();
}

async fn write_record(world: &OperatorWorld, fields: Value) {
    wait::until("the changed record", async || {
        let there = world.wait_for_record("pg").await;
        let mut record = json!(there.record());
        record.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let record: ha::Record = serde_json::from_value(record).unwrap();
        if record == *there.record() {
            return Ok(());
        }
        world.records("pg").swap(&there, &record).await;
        Err("unchanged")
    })
    .await;
}

/// Gets the consent, which also shows that the dry run has passed, and begins the pause.
async fn begin(world: &OperatorWorld, agents: FakeAgents) {
    let digest = wait_for_step(world, Step::Checking).await.digest;
    report(world, json!({"digest": digest, "checkedAt": "2026-01-01T00:00:00Z", "request": "r"})).await;
    wait_for_settings(world, "the consent", |it| it.upgrade.as_ref().is_some_and(|it| it.consent.is_some()))
        .await;
    drop(agents);
    write_record(world, json!({"attemptedUpgrade": digest, "upgrade": {"major": 18, "systemIdentifier": 2, "maxPauseMillis": 20_000}})).await;
    assert_pause(world, Step::Converting).await;
}

async fn assert_pause(world: &OperatorWorld, step: Step) {
    assert!(wait_for_step(world, step).await.command.unwrap().ends_with(NEW));
    assert_eq!(world.status("pg").await.operator.phase, Some(Phase::Updating));
    assert_eq!(world.condition("pg", "Ready").await.1, "Upgrading");
}

/// Ends the attempt with a new term, in which the cluster has `major`, if that is set.
async fn end_attempt(world: &OperatorWorld, major: Option<u16>) {
    let epoch = world.wait_for_record("pg").await.record().epoch.0 + 1;
    let upgraded = major.map(|major| json!({"major": major, "epoch": epoch, "former": [1]}));
    write_record(world, json!({"epoch": epoch, "upgrade": null, "upgraded": upgraded})).await;
}

/// A new operator repeats its earlier writes, so each one gets one write further than the last.
async fn crash_ever_later(world: &OperatorWorld) -> TestOperator {
    let mut writes = 0;
    loop {
        writes += 1;
        let operator = TestOperator::start_with(world, defaults(), Some(writes)).await;
        tokio::select! {
            () = operator.wait_for_crash() => {}
            () = operator.wait_until_quiet(Duration::from_secs(2)) => break,
        }
    }
    TestOperator::start(world).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_the_pause_ends_despite_a_refused_spec_and_a_crash_after_each_write() {
    let (world, operator, agents) = cluster_of_17().await;
    for (version, to) in [(18, None), (19, Some(18)), (16, Some(16))] {
        let edit = json!({"version": version, "update": {"major": to.map(|to| json!({"to": to}))}});
        assert_refused(&world, edit, "spec.update.major.to").await;
    }
    world.edit("pg", request()).await;
    begin(&world, agents).await;
    let pods = world.as_user(IDENTITY).await.dynamic(&world::POD);
    for (list, name, image) in [
        ("containers", "postgres", "other"),
        ("containers", "next", OLD),
        ("initContainers", "install-agent", NEW),
    ] {
        let patch = Patch::Strategic(json!({"spec": {list: [{"name": name, "image": image}]}}));
        let error = pods.patch("pg-0", &PatchParams::default().dry_run(), &patch).await.unwrap_err();
        assert!(error.to_string().contains("changes no image"), "{error}");
    }

    let uids = world.pod_uids("pg").await;
    operator.kill();
    world.edit("pg", json!({"paused": true, "podTemplate": {"typo": 1}})).await;
    end_attempt(&world, Some(18)).await;
    wait::until("the new images", async || {
        TestOperator::start_with(&world, defaults(), Some(1)).await.wait_for_crash().await;
        let all = images(&world).await;
        if all == [NEW; 4] { Ok(()) } else { Err(all) }
    })
    .await;
    let _operator = TestOperator::start(&world).await;
    assert_pause(&world, Step::Starting).await;
    assert_eq!(world.status("pg").await.operator.pinned.unwrap().version, 18);
    let template = async || world.get(&world::STATEFUL_SET, "pg").await.unwrap()["spec"]["template"].clone();
    let patched = template().await;

    world.edit("pg", json!({"paused": false, "podTemplate": null})).await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    let _agents = FakeAgents::start(&world, "pg");
    wait_for_step(&world, Step::Finishing).await;
    assert_eq!((world.pod_uids("pg").await, template().await), (uids, patched));
    assert_refused(&world, json!({"version": 17}), "spec.version").await;
    report(&world, json!({"finished": 18})).await;
    wait_until_only(&world, NEW).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_only_a_cancellation_reaches_the_members_during_the_pause() {
    let (world, _operator, agents) = cluster_of_17().await;
    world.edit("pg", request()).await;
    begin(&world, agents).await;
    world.edit("pg", json!({"version": 17, "postgres": {"parameters": {"work_mem": "8MB"}}})).await;
    wait_for_settings(&world, "the cancellation", |it| {
        it.upgrade.is_none() && it.postgres.parameters.is_empty()
    })
    .await;
    end_attempt(&world, None).await;
    world.wait_for_condition("pg", "Ready", "False", &["Upgrading", "17 starts again"]).await;
    wait_for_settings(&world, "the parameter", |it| !it.postgres.parameters.is_empty()).await;
    let _agents = FakeAgents::start(&world, "pg");
    wait_until_only(&world, OLD).await;
    assert_eq!(world.status("pg").await.operator.upgrade, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_both_roll_outs_survive_crashes() {
    let (world, operator, agents) = cluster_of_17().await;
    operator.kill();
    world.edit("pg", request()).await;
    let operator = crash_ever_later(&world).await;
    begin(&world, agents).await;
    operator.kill();
    end_attempt(&world, Some(18)).await;
    report(&world, json!({"finished": 18, "indexesToRebuild": ["i"]})).await;
    let _agents = FakeAgents::start(&world, "pg");
    let _operator = crash_ever_later(&world).await;
    wait_until_only(&world, NEW).await;
    assert_eq!(wait_for_step(&world, Step::Done).await.indexes_to_rebuild, ["i"]);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_failed_dry_run_withdraws_the_consent() {
    let (world, operator, _agents) = cluster_of_17().await;
    world.edit("pg", request()).await;
    let digest = wait_for_step(&world, Step::Checking).await.digest;
    operator.wait_until_quiet(Duration::from_secs(1)).await;
    world.merge(&world::CONFIG_MAP, &names::last_good_template("pg"), &json!({"immutable": true})).await;
    report(&world, json!({"digest": digest, "checkedAt": "2026-01-01T00:00:00Z", "request": "r"})).await;
    world.wait_for_condition("pg", "UpgradeBlocked", "True", &["WritesRefused", "immutable"]).await;
    wait_for_settings(&world, "no consent", |it| {
        it.upgrade.as_ref().is_some_and(|it| !it.may_begin && it.consent.is_none())
    })
    .await;
}

//! Until a cluster has data, a user may correct every field of its spec. The operator then updates the pods,
//! the PersistentVolumeClaims and the members' settings. Once there is data, the same edits are refused.
//!
//! Fails if the CRD forbids a change too early, or if the operator:
//!
//! - keeps the version or image that it chose before the correction;
//! - waits for a pod to be ready before replacing it;
//! - keeps a claim that has the old storage class or size.

use api::names;
use api::settings::MemberSettings;
use kubernetes::FieldManager;
use serde_json::{Value, json};

use crate::fake_agents::FakeAgents;
use crate::fixtures::{assert_refused, healthy_cluster, restoring, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

/// The scheduler's message for a pod whose claim gets no volume.
const NO_VOLUME: &str = "0/3 nodes are available: pod has unbound immediate PersistentVolumeClaims.";

pub(crate) async fn member_settings(world: &OperatorWorld) -> Option<MemberSettings> {
    let map = world.get(&world::CONFIG_MAP, &names::settings("pg")).await?;
    MemberSettings::from_json(map["data"][names::SETTINGS_KEY].as_str()?).ok()
}

/// Marks a pod as unschedulable, as the scheduler would.
pub(crate) async fn mark_unschedulable(world: &OperatorWorld, pod: &str) -> Result<(), &'static str> {
    let condition =
        json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": NO_VOLUME});
    let status = json!({"phase": "Pending", "conditions": [condition]});
    world.merge_status(&world::POD, pod, &status).await.map_err(|_| "the pod is gone")
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn everything_may_be_corrected_until_there_is_data() {
    let world = OperatorWorld::new("corrected").await;
    let _operator = TestOperator::start(&world).await;
    let wrong = json!({"instances": 1, "image": "registry.test/mine:18",
        "storage": {"size": "2Gi", "storageClass": "no-such"},
        "bootstrap": {"init": {"locale": "en_US.UTF-8", "database": "one"}}});
    world.create("pg", wrong).await;
    let first = wait::until("the first pod", async || world.pods("pg").await.pop().ok_or(())).await;
    let made = first.metadata.creation_timestamp.as_ref().unwrap().0.as_second();
    wait::until("a second in which another StatefulSet is younger than the claim", async || {
        if jiff::Timestamp::now().as_second() > made + 1 { Ok(()) } else { Err(made) }
    })
    .await;
    let right = json!({"image": null, "version": 18, "storage": {"size": "1Gi", "storageClass": null},
        "bootstrap": {"init": {"locale": "C", "database": "postgres", "sql": [{"configMap": {"name": "first", "key": "a"}}]}}});
    world.edit("pg", right).await;
    wait::until("the corrected settings of the members", async || {
        let settings = member_settings(&world).await.ok_or("nothing")?;
        let init = (settings.init.locale.as_str(), settings.init.database.as_str());
        if settings.version == 18 && init == ("C", "postgres") { Ok(()) } else { Err("something else") }
    })
    .await;
    wait::until("another pod and another claim", async || {
        let pod = world.pods("pg").await.pop().ok_or("no pod")?;
        if pod.metadata.uid == first.metadata.uid {
            return Err("the first pod");
        }
        mark_unschedulable(&world, "pg-0").await?;
        let claim = world.get(&world::CLAIM, "pgdata-pg-0").await.ok_or("no claim")?;
        let storage: (&Value, &Value) =
            (&claim["spec"]["storageClassName"], &claim["spec"]["resources"]["requests"]["storage"]);
        if storage == (&Value::Null, &json!("1Gi")) { Ok(()) } else { Err("the first claim") }
    })
    .await;

    // Members may read the bootstrap SQL only until the first primary exists.
    let may_read = async || {
        let role = world.get(&world::ROLE, &names::member_role("pg")).await.ok_or("no Role")?;
        Ok::<_, &str>(role["rules"].to_string().contains("\"first\""))
    };
    assert_eq!(may_read().await, Ok(true));
    let _agents = FakeAgents::start(&world, "pg");
    let cluster = world.wait_until_healthy("pg").await;
    wait::until("members that may no longer read the SQL", async || {
        if may_read().await? { Err("they may") } else { Ok(()) }
    })
    .await;
    let status = cluster.status.unwrap();
    let pinned = status.operator.pinned.unwrap();
    assert_eq!((pinned.version, pinned.image.as_deref()), (18, Some("registry.test/postgres:18.1")), "K24");
    assert!(status.operator.system_identifier.is_some());
    for (edit, refusal) in [
        (json!({"version": 17}), "spec.version"),
        (json!({"bootstrap": {"init": {"locale": "C.UTF-8"}}}), "spec.bootstrap"),
        (json!({"bootstrap": {"init": {"localeProvider": "icu"}}}), "spec.bootstrap"),
    ] {
        assert_refused(&world, edit, refusal).await;
    }
    world.edit("pg", json!({"bootstrap": {"init": {"sql": null}}})).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_restore_may_be_corrected_until_it_has_succeeded() {
    let world = OperatorWorld::new("restore-corrected").await;
    let _operator = TestOperator::start(&world).await;
    world.create("pg", restoring("0/1000000")).await;
    world.wait_for_record("pg").await;
    // Neither a restore that ended and then failed its checks, nor the identifier of former data, counts.
    world.merge_status(&world::CLUSTER, "pg", &json!({"restored": {"lsn": "0/1000000"}})).await.unwrap();
    let (cluster, stale) = (world.cluster("pg").await, json!({"systemIdentifier": "1"}));
    world.calls.apply_status(FieldManager::OPERATOR_STATUS, &cluster, &stale).await.unwrap();
    wait::until("a status without data", async || {
        world.status("pg").await.operator.system_identifier.map_or(Ok(()), Err)
    })
    .await;

    let restore = json!({"target": {"lsn": "0/2000000"}, "clusterUid": "other"});
    world
        .edit("pg", json!({"bootstrap": {"restore": restore, "init": {"database": "shop", "owner": "shop"}}}))
        .await;
    wait::until("the corrected restore in the members' settings", async || {
        let settings = member_settings(&world).await.ok_or(None)?;
        let lsn = settings.restore.and_then(|restore| restore.target?.lsn);
        let is_corrected = lsn.as_deref() == Some("0/2000000") && settings.init.owner == "shop";
        if is_corrected && settings.init.database == "shop" { Ok(()) } else { Err(lsn) }
    })
    .await;
    let _agents = FakeAgents::start(&world, "pg");
    world.wait_until_healthy("pg").await;
    assert_eq!(world.condition("pg", "Ready").await.0, "True");
    assert_eq!(world.condition("pg", "RestoreSkipped").await.0, "");

    // With data, the restore may still be edited. That only matters to the next cluster of this name.
    let restore = |restore: Value| json!({"bootstrap": {"restore": restore}});
    world.edit("pg", restore(json!({"clusterUid": "third"}))).await;
    world.wait_for_condition("pg", "RestoreSkipped", "True", &["already had data"]).await;
    assert_eq!(world.condition("pg", "Ready").await.0, "True");
    assert_refused(&world, restore(json!({"optional": true})), "excludes target").await;
    world.edit("pg", restore(json!({"optional": true, "clusterUid": null, "target": null}))).await;
    for (field, value) in [("backup", "nightly"), ("cluster", "other"), ("clusterUid", "third")] {
        assert_refused(&world, restore(json!({field: value})), "excludes target").await;
    }
    let mut read_only = restoring("0/0")["backup"].take();
    read_only["repositories"][0]["readOnly"] = json!(true);
    assert_refused(&world, json!({"backup": read_only}), "remove readOnly").await;
    world.edit("pg", restore(Value::Null)).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_wrong_version_can_be_taken_back_to_the_one_that_runs() {
    let (world, _operator, _agents) = healthy_cluster("version-back", spec_with_instances(1)).await;
    world.edit("pg", json!({"version": 18})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["this cluster is 17"]).await;
    world.edit("pg", json!({"version": 17})).await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    assert_refused(&world, json!({"version": 18}), "spec.version").await;
}

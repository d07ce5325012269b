//! The operator's part in removing `site` and in promoting one. The tests write what the members would.

use std::time::Duration;

use api::requests::Request as _;
use api::site::{SiteOrder, SitePromote};
use api::{MemberSettings, names};
use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use serde_json::{Value, json};

use crate::fixtures::settled_cluster;
use crate::hold::store_old_agent;
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{CLUSTER, CONFIG_MAP, OperatorWorld, ROLE};

fn spec() -> Value {
    let store = |name: &str| {
        json!({"name": name, "encryptionSecret": "shared-key",
            "s3": {"bucket": format!("bucket-{name}"), "endpoint": "s3.test", "credentialsSecret": "s3"}})
    };
    json!({"storage": {"size": "1Gi"}, "instances": 1, "site": {"name": "west", "partner": "east"},
        "backup": {"repositories": [store("a"), store("b")]}})
}

async fn change_record(world: &OperatorWorld, change: impl FnOnce(&mut Value)) {
    let before = world.wait_for_record("pg").await;
    let mut record = json!(before.record());
    change(&mut record);
    world.records("pg").swap(&before, &serde_json::from_value(record).unwrap()).await;
    assert_ne!(world.wait_for_record("pg").await.record(), before.record());
}

/// Merges `site` into `status.site`.
async fn report(world: &OperatorWorld, site: Value) {
    world.merge_status(&CLUSTER, "pg", &json!({"site": site})).await.unwrap();
}

async fn active_site(topic: &str) -> (OperatorWorld, TestOperator) {
    let (world, operator, agents) = settled_cluster(topic, spec(), 300).await;
    drop(agents);
    change_record(&world, |record| {
        let uid = record["clusterUid"].clone();
        let tenure = json!({"number": 1, "clusterUid": uid, "major": 17, "isUpgraded": false});
        record["phase"] = json!("active");
        record["site"] = json!({"notices": {"start": {
            "tenure": tenure, "site": "west", "systemIdentifier": 1, "origin": uid, "ancestors": []}}});
    })
    .await;
    report(&world, json!({"role": "Active", "clusterUid": "", "state": "Current", "message": ""})).await;
    (world, operator)
}

/// Makes the cluster a standby site, and returns the request that promotes it.
async fn resign(world: &OperatorWorld) -> SitePromote {
    change_record(world, |record| {
        record["phase"] = json!("standby");
        record["epoch"] = json!(5);
        record["leader"] = Value::Null;
        record["electorates"] = json!([]);
        record["site"]["group"] = json!(format!("{}.pg", world.namespace));
    })
    .await;
    report(world, json!({"role": "Standby"})).await;
    let cluster_uid = world.wait_for_record("pg").await.record().cluster_uid.clone();
    SitePromote { cluster_uid, epoch: 5, allow_data_loss: true, stop_partner: true, skip_wait: false }
}

/// Answers the request of [`resign`].
async fn take_over(world: &OperatorWorld, leader: Value) {
    change_record(world, |record| {
        record["phase"] = json!("active");
        record["epoch"] = json!(6);
        record["leader"] = leader;
        record["site"]["takeover"] = json!({"epoch": 6, "isForced": true, "hasServed": true});
        record["site"]["answer"] = json!({"request": {"epoch": 5, "kind": "promoteAndStopPartner"}});
    })
    .await;
}

async fn wait_for_settings(world: &OperatorWorld, holds: impl Fn(&MemberSettings) -> bool) -> MemberSettings {
    wait::until("the members' settings", async || {
        let map = world.get(&CONFIG_MAP, &names::settings("pg")).await.ok_or_else(String::new)?;
        let text = map["data"][names::SETTINGS_KEY].as_str().unwrap();
        Some(MemberSettings::from_json(text).unwrap()).filter(&holds).ok_or_else(|| text.to_owned())
    })
    .await
}

/// Edits the spec, and returns the settings that follow from that.
async fn edit(world: &OperatorWorld, spec: Value) -> MemberSettings {
    let generation = world.edit("pg", spec).await.metadata.generation;
    wait_for_settings(world, |settings| Some(settings.generation) == generation).await
}

async fn wait_for_request(world: &OperatorWorld, words: &[&str]) {
    wait::until("the status of the promotion", async || {
        let status = format!("{:?}", SitePromote::status(&world.cluster("pg").await));
        if words.iter().all(|word| status.contains(word)) { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_removed_site_and_its_stores_stay_until_the_leader_has_left_the_group() {
    let (world, _operator) = active_site("site-removed").await;
    let stores = |settings: &MemberSettings| settings.backup.clone().map(|backup| backup.repositories);
    let before = wait_for_settings(&world, |_| true).await;

    let kept = edit(&world, json!({"site": null})).await;
    assert_eq!(kept.site, before.site);
    assert_eq!(kept.site_removal.unwrap().remaining_repositories, ["a", "b"]);
    report(&world, json!({"unreadRepositories": ["b"]})).await;
    world.wait_for_condition("pg", "StandbySiteCurrent", "False", &["LeavingGroup", "b fails"]).await;
    assert_eq!(edit(&world, spec()).await.site_removal, None, "the edit is taken back");

    let mut mistyped = spec()["backup"].clone();
    mistyped["repositories"][0]["name"] = json!("c");
    mistyped["repositories"][0]["s3"]["bucket"] = json!("mistyped");
    assert_eq!(stores(&edit(&world, json!({"site": null, "backup": mistyped})).await).unwrap().len(), 3);

    let mut moved = spec()["backup"].clone();
    moved["repositories"][0]["s3"]["bucket"] = json!("elsewhere");
    moved["repositories"][1].as_object_mut().unwrap().remove("encryptionSecret");
    for (backup, remaining) in [(moved, vec!["b"]), (Value::Null, vec![])] {
        let kept = edit(&world, json!({"site": null, "backup": backup})).await;
        assert_eq!(stores(&kept), stores(&before));
        assert_eq!(kept.site_removal.unwrap().remaining_repositories, remaining);
    }
    assert!(world.get(&ROLE, &names::member_role("pg")).await.unwrap().to_string().contains("shared-key"));

    change_record(&world, |record| record["site"]["hasLeft"] = json!(true)).await;
    wait_for_settings(&world, |settings| settings.site.is_none() && settings.backup.is_none()).await;
    wait::until("the end of status.site", async || world.status("pg").await.site.map_or(Ok(()), Err)).await;

    // Agents before revision 5 have left their group without a note.
    change_record(&world, |record| record["site"]["hasLeft"] = json!(false)).await;
    world.delete(&CONFIG_MAP, &names::settings("pg")).await;
    assert_eq!(
        edit(&world, json!({"instances": 2, "durability": {"whenShort": "continue"}})).await.site,
        None
    );
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_stopped_site_keeps_site_and_does_not_start_without_its_settings() {
    let (world, _operator) = active_site("site-stopped").await;
    assert!(edit(&world, json!({"site": null, "instances": 0})).await.site.is_some());
    world.wait_for_condition("pg", "StandbySiteCurrent", "False", &["LeavingGroup"]).await;

    world.edit("pg", json!({"paused": true})).await;
    world.wait_for_condition("pg", "Progressing", "False", &["Paused"]).await;
    world.delete(&CONFIG_MAP, &names::settings("pg")).await;
    world.edit("pg", json!({"paused": null, "instances": 1})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["partner may have taken over"]).await;
    assert!(edit(&world, spec()).await.site.is_some());
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_promotion_needs_no_accepted_spec() {
    let (world, _operator) = active_site("site-typo").await;
    let request = resign(&world).await;
    let typo = json!({"name": "daily", "cron": "0 1 * * *", "type": "full", "repository": "aa"});
    let mistakes = [
        (json!({"tls": {"secret": {"name": "missing"}}}), "CertificatesValid", "missing"),
        (json!({"backup": {"schedules": [typo]}}), "SpecValid", "schedules"),
        (json!({"site": {"group": "other"}}), "SpecValid", "create it anew"),
    ];
    for (mistake, condition, words) in mistakes {
        world.edit("pg", mistake).await;
        world.wait_for_condition("pg", condition, "False", &[words]).await;
        for skip_wait in [false, true] {
            world.merge(&CLUSTER, "pg", &SitePromote { skip_wait, ..request.clone() }.patch()).await;
            let order = SiteOrder::Promote { epoch: 5, stop_partner: true, skip_wait };
            let settings = wait_for_settings(&world, |settings| settings.site_order == Some(order)).await;
            assert_eq!(settings.backup.unwrap().schedules, None);
            wait_for_request(&world, &["Running"]).await;
        }
        world.merge(&CLUSTER, "pg", &SitePromote::withdrawal()).await;
        wait_for_settings(&world, |settings| settings.site_order.is_none()).await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_promotion_is_undisturbed_and_reported_to_its_end() {
    let (world, operator) = active_site("site-promotion").await;
    let leader = json!(world.wait_for_record("pg").await.record().leader);
    let pods = world.pod_uids("pg").await;
    world.merge(&CLUSTER, "pg", &resign(&world).await.patch()).await;
    edit(&world, json!({"image": "registry.test/other:1"})).await;
    operator.wait_until_quiet(Duration::from_millis(300)).await;
    assert_eq!(world.pod_uids("pg").await, pods);
    world.wait_for_condition("pg", "Progressing", "True", &["being promoted"]).await;
    edit(&world, json!({"image": null})).await;

    let promotion = json!({"epoch": 5, "step": "Replaying", "message": "pg-0 replays", "bytesLeft": 3 << 20,
        "reached": "2026-12-24T15:00:00Z", "archivedUntil": "2026-12-24T15:30:00Z"});
    report(&world, json!({"promotion": promotion})).await;
    wait_for_request(&world, &["Running", "pg-0 replays", "3 MiB left"]).await;

    take_over(&world, leader).await;
    wait_for_request(&world, &["Done"]).await;
    let result = json!({"role": "Active", "repositoriesWithoutNotice": ["a", "b"],
        "promotion": {"step": "FellShort", "message": "it fell short"}});
    report(&world, result).await;
    wait_for_request(&world, &["Done", "CANNOT LEARN", "fell short"]).await;
    wait::until("a Warning Event", async || {
        let events = world.api::<Event>().list(&ListParams::default().fields("type=Warning")).await.unwrap();
        let notes: Vec<String> = events.into_iter().filter_map(|event| event.message).collect();
        if notes.iter().any(|note| note.contains("CANNOT LEARN")) { Ok(()) } else { Err(notes) }
    })
    .await;
    report(&world, json!({"repositoriesWithoutNotice": ["a"]})).await;
    wait_for_request(&world, &["Done", "is active: a;"]).await;
    for lacking in [json!([]), json!(["a", "b"])] {
        report(&world, json!({"repositoriesWithoutNotice": lacking})).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        wait_for_request(&world, &["every repository has the notice"]).await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_takeover_puts_no_refused_edit_into_effect() {
    let (world, _operator) = active_site("site-refused").await;
    let leader = json!(world.wait_for_record("pg").await.record().leader);
    let upgrade = json!({"version": 18, "update": {"major": {"to": 18}}});
    for (refused, words) in [(json!({"site": null}), "can only be removed"), (upgrade, "cannot be upgraded")]
    {
        let accepted = edit(&world, spec()).await.generation;
        resign(&world).await;
        world.edit("pg", refused).await;
        world.wait_for_condition("pg", "SpecValid", "False", &[words]).await;
        take_over(&world, leader.clone()).await;
        world.wait_for_condition("pg", "SpecValid", "False", &["does not put it into effect"]).await;
        assert_eq!(wait_for_settings(&world, |_| true).await.generation, accepted);
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_pause_withdraws_a_promotion_and_a_hold_refuses_it() {
    let (world, operator) = active_site("site-pause").await;
    let request = resign(&world).await;
    world.merge(&CLUSTER, "pg", &request.patch()).await;
    wait_for_request(&world, &["Running"]).await;

    world.edit("pg", json!({"paused": true})).await;
    wait_for_request(&world, &["Paused", "withdraws"]).await;
    wait_for_settings(&world, |settings| settings.site_order.is_none()).await;

    operator.kill();
    store_old_agent(&world).await;
    let _operator = TestOperator::start(&world).await;
    world.wait_for_condition("pg", "AgentOutdated", "True", &["AgentTooOld"]).await;
    world.edit("pg", json!({"paused": false})).await;
    wait_for_request(&world, &["Refused", "AgentTooOld", "instances: 0"]).await;
    wait_for_settings(&world, |settings| !settings.paused && settings.site_order.is_none()).await;
}

//! What `explain` and `status` conclude from missing and contradicting answers.

use std::time::Duration;

use serde_json::json;

use crate::mock::Mock;

/// Only `pg-2` answers, and it misses the leader.
fn with_one_survivor(silence_of_other_standby: u64) -> Mock {
    let mut mock = Mock::healthy();
    mock.agents.retain(|ordinal, _| *ordinal == 2);
    let page = mock.agents.get_mut(&2).unwrap();
    page["decisions"][0]["because"]
        .as_array_mut()
        .unwrap()
        .push(json!({"reason": "leaderSilent", "millis": 15_000}));
    page["peerSilenceMillis"] = json!({"pg-0": 15_000, "pg-1": silence_of_other_standby});
    mock
}

#[test]
fn a_slow_link_is_waited_for() {
    let mock = Mock { delay: Duration::from_millis(1600), ..Mock::healthy() };
    mock.expect(0, "explain", "takes over, and no acknowledged commit is lost");
}

#[test]
fn no_choice_of_silent_agents_makes_a_healthy_cluster_look_failed() {
    for answering in 0..8_u64 {
        let mut mock = Mock::healthy();
        mock.agents.retain(|ordinal, _| answering & (1 << ordinal) != 0);
        let text = mock.expect(if mock.agents.contains_key(&0) { 0 } else { 4 }, "explain", "pg-0");
        assert!(!["No member", "promot", "is down"].iter().any(|it| text.contains(it)), "{text}");
        let text = mock.expect(if answering == 7 { 0 } else { 3 }, "status -o json", r#""stale": false"#);
        assert!(!text.contains(r#""ready": false"#), "{text}");
    }
}

#[test]
fn a_loss_of_data_is_offered_once_the_members_and_kubernetes_agree() {
    let mut mock = with_one_survivor(15_000);
    mock.expect(3, "status", "no answer");
    for ordinal in [0, 1] {
        assert!(!mock.expect(3, "explain", "Bring back pg-0, or pg-1,").contains("promot"));
        mock.pods[ordinal]["status"] = json!({});
    }
    mock.expect(3, "explain", "--allow-data-loss");
}

#[test]
fn a_standby_that_only_the_plugin_misses_may_still_be_elected() {
    let mut mock = with_one_survivor(1);
    mock.pods.remove(0);
    mock.pods[0]["status"] = json!({});
    assert!(!mock.expect(3, "explain", "unknown without the state of pg-1;").contains("promot"));
    mock.agents.clear();
    assert!(!mock.expect(3, "explain", "unknown without the state of pg-1 and pg-2").contains("promot"));
}

#[test]
fn an_old_or_unreadable_view_shows_nothing() {
    for (field, value) in [("viewAgeMillis", json!(60_000)), ("view", json!({"new": 1}))] {
        let mut mock = Mock::healthy();
        for page in mock.agents.values_mut() {
            page[field] = value.clone();
        }
        mock.expect(4, "explain -o json", r#""acceptsWrites": null"#);
    }
}

#[test]
fn a_leader_alone_does_not_show_that_writes_work() {
    let mut mock = Mock::healthy();
    mock.cluster["status"]["conditions"][0]["status"] = json!("False");
    mock.expect(3, "explain -o json", r#""acceptsWrites": null"#);
}

#[test]
fn a_status_that_the_members_contradict_is_stale() {
    let expect_stale = |words: &str, change: fn(&mut Mock)| {
        let mut mock = Mock::healthy();
        change(&mut mock);
        assert!(mock.expect(3, "status", words).starts_with("pg in default: Stale\n"));
    };
    expect_stale("but pg-0 leads", |it| it.cluster["status"]["master"] = json!("pg-1"));
    expect_stale("labels do not confirm", |it| it.pods[0]["metadata"]["labels"] = json!({}));
    expect_stale("pg-2 is not ready", |it| it.pods.truncate(2));
    expect_stale("misses the leader", |it| *it = with_one_survivor(1));
    expect_stale("does not serve", |it| {
        it.agents.get_mut(&0).unwrap()["view"]["postgres"] = json!({"is": "starting"});
    });
    expect_stale("nobody leads, but pg-0 does", |it| {
        let ready = &mut it.cluster["status"]["conditions"][0];
        (ready["status"], ready["reason"]) = (json!("False"), json!("NoMaster"));
    });
}

#[test]
fn a_status_that_nobody_updates_is_stale() {
    let renewed = |times: &'static [&'static str]| Mock { operator_renewals: Some(times), ..Mock::healthy() };
    renewed(&["15:29:00"]).expect(3, "status", "it is stale: no operator has renewed its Lease for 60 s");
    renewed(&["15:29:00", "15:29:50"]).expect(0, "status", "Healthy");
    renewed(&[]).expect(0, "status", "Healthy");
    Mock { is_unavailable: true, ..Mock::healthy() }.expect(1, "status", "is stale");
}

#[test]
fn waiting_commits_show_without_the_operator() {
    let mut mock = Mock::healthy();
    mock.expect(0, "status", "streaming");
    let leader = mock.agents.get_mut(&0).unwrap();
    leader["problemCode"] = json!("CommitsWait");
    let primary = &mut leader["view"]["postgres"];
    primary["flushed"] = json!("0/2");
    primary["walsenders"].as_object_mut().unwrap().retain(|id, _| id.ends_with('1'));
    let text = mock.expect(3, "status", "but its commits wait");
    assert!(
        text.contains("stalled") && text.contains("disconnected") && !text.contains("streaming"),
        "{text}"
    );
    assert!(!mock.expect(3, "explain", "pg-0 leads, but commits wait").contains("If it were lost"));
    mock.expect(3, "explain -o json", r#""acceptsWrites": false"#);
}

#[test]
fn a_faulty_volume_shows_without_the_operator() {
    let mut mock = Mock::healthy();
    let leader = mock.agents.get_mut(&0).unwrap();
    (leader["problemCode"], leader["problem"]) = (json!("VolumeFaulty"), json!("an I/O error"));
    assert!(mock.expect(3, "status", "an I/O error").contains("faulty volume"));
    assert!(!mock.expect(3, "explain", "an I/O error").contains("If it were lost"));
}

#[test]
fn a_promotion_names_the_recorded_epoch_even_if_no_leader_has_served_in_it() {
    for shown in [json!(0), json!(null)] {
        let mut mock = with_one_survivor(15_000);
        mock.cluster["status"]["epoch"] = shown;
        mock.cluster["status"]["conditions"][0]["status"] = json!("False");
        // The mock does not keep the annotation.
        mock.expect(1, "promote pg-2 --allow-data-loss --yes", "removed the annotation");
        let patch = mock.patches.lock().unwrap()[0].clone();
        let request = patch["metadata"]["annotations"]["matriarch.dev/promote"].as_str().unwrap();
        assert!(request.contains(r#""epoch":1"#), "{request}");
    }
}

#[test]
fn the_loss_of_a_shared_node_is_explained_as_in_the_condition() {
    let mut mock = Mock::healthy();
    let shared = json!({"type": "NodeShared", "status": "True", "reason": "MembersTogether",
        "message": "pg-0, pg-1 share the node a", "lastTransitionTime": "2026-12-24T15:30:00Z"});
    mock.cluster["status"]["conditions"].as_array_mut().unwrap().push(shared);
    mock.expect(0, "explain", "Nodes: pg-0, pg-1 share the node a.");
}

#[test]
fn an_unknown_loss_is_not_shown_like_none() {
    let mut mock = Mock::healthy();
    mock.cluster["status"]["lastFailover"] =
        json!({"to": "pg-0", "reason": "why", "at": "2026-12-24T15:30:00Z"});
    mock.expect(0, "status", "to pg-0, loss unknown: why");
    mock.cluster["status"]["lastFailover"]["lostBytes"] = json!(0);
    mock.expect(0, "status", "to pg-0: why");
}

#[test]
fn an_election_that_waits_without_a_limit_names_the_member_and_the_command() {
    for is_limited in [false, true] {
        let mut mock = with_one_survivor(15_000);
        let waits =
            json!(ha::Reason::AwaitsVoters { voters: vec![ha::MemberName("pg-1".into())], is_limited });
        mock.agents.get_mut(&2).unwrap()["decisions"][0]["because"].as_array_mut().unwrap().push(waits);
        let text = mock.expect(3, "explain", "The election waits for pg-1,");
        assert_eq!(text.contains("promote pg-2 -n default --allow-data-loss"), !is_limited, "{text}");
    }
}

#[test]
fn a_leader_says_whether_it_waits_for_its_first_standby_or_commits_alone() {
    let mut mock = Mock::healthy();
    mock.agents.get_mut(&0).unwrap()["decisions"][0]["because"] = json!([ha::Reason::CommitsAlone]);
    mock.expect(0, "explain", "it commits alone until");
    let leader = mock.agents.get_mut(&0).unwrap();
    leader["decisions"][0]["because"] = json!([ha::Reason::Waiting { what: ha::Awaited::Acknowledgers }]);
    leader["view"]["postgres"]["gate"] = json!("closed");
    assert!(!mock.expect(3, "explain", "pg-0 leads, and accepts writes once").contains("election"));
}

//! `site promote`, `site switchover`, and `status` at a site.

use api::names::labels;
use serde_json::{Value, json};

use crate::mock::Mock;

const PROMOTE: &str = "site promote pg --allow-data-loss --yes";
/// The annotation as every release writes it.
const REQUEST: &str = r#"{"clusterUid":"w","epoch":1,"allowDataLoss":true}"#;

fn site(role: &str) -> Mock {
    let mut mock = Mock::healthy();
    mock.cluster["spec"]["site"] = json!({"name": "west", "partner": "east"});
    mock.cluster["spec"]["backup"] = json!({"repositories": [{"name": "a"}, {"name": "b"}]});
    mock.cluster["status"]["site"] = json!({"role": role, "clusterUid": "w", "state": "Current",
        "message": "the standby site keeps up", "lagBytes": 2048,
        "lastReplayedCommit": "2026-12-24T15:00:00Z", "partnerReportedAt": "2026-12-24T15:00:09Z",
        "warnings": [{"reason": "LowerLimits", "message": "max_connections would fall"}]});
    mock
}

/// The cluster with the request `name`, which the operator has answered.
fn with_request(cluster: &Value, name: &str, text: &str, [state, reason, message]: [&str; 3]) -> Value {
    let mut cluster = cluster.clone();
    cluster["metadata"]["annotations"] = json!({format!("matriarch.dev/{name}"): text});
    cluster["status"]["requests"] =
        json!({name: {"value": text, "state": state, "reason": reason, "message": message}});
    cluster
}

/// A standby site that takes over, and then reports each of `reports` in turn in `status.site`.
fn promoted(reports: &[Value]) -> Mock {
    let mut mock = site("Standby");
    for report in reports {
        let mut cluster =
            with_request(&site("Active").cluster, "site-promote", REQUEST, ["Done", "Completed", ""]);
        cluster["status"]["epoch"] = json!(2);
        cluster["status"]["site"].as_object_mut().unwrap().extend(report.as_object().unwrap().clone());
        mock.after_patch.push(cluster);
    }
    mock
}

fn written_requests(mock: &Mock) -> Vec<Value> {
    let patches = mock.patches.lock().unwrap();
    patches.iter().map(|patch| patch["metadata"]["annotations"][labels::SITE_PROMOTE].clone()).collect()
}

#[test]
fn the_briefing_comes_before_the_question() {
    let mut mock = site("Standby");
    mock.cluster["status"]["site"]["unreadRepositories"] = json!(["a"]);
    let text = mock.expect(1, "site promote pg --allow-data-loss", "pass --yes");
    for words in ["keeps up", "reports in: a", "WARNING: max_connections", "without --stop-partner"] {
        assert!(text.contains(words), "{words}: {text}");
    }
    assert!(written_requests(&mock).is_empty());
    site("Active").expect(0, "site switchover pg --no-wait", "WARNING: max_connections");
}

#[test]
fn a_promotion_writes_no_flag_that_was_not_given() {
    let mock = promoted(&[json!({"repositoriesWithoutNotice": []})]);
    mock.expect(0, &format!("{PROMOTE} --timeout=20s"), "pg-0 is the leader and accepts writes");
    assert_eq!(written_requests(&mock), [REQUEST]);
}

#[test]
fn the_wait_is_skipped_midway_without_a_withdrawal() {
    let mut mock = site("Standby");
    let running = REQUEST.replace('}', r#","stopPartner":true}"#);
    mock.cluster = with_request(&mock.cluster, "site-promote", &running, ["Running", "InProgress", ""]);
    mock.expect(0, &format!("{PROMOTE} --skip-wait --no-wait"), "even if they are archived");
    assert_eq!(written_requests(&mock), [running.replace('}', r#","skipWait":true}"#)]);
}

#[test]
fn a_promotion_names_the_repositories_without_its_notice() {
    let promotion = json!({"epoch": 1, "step": "Complete", "message": ""});
    let lacking = |names: &[&str]| {
        let later = json!({"promotion": promotion, "repositoriesWithoutNotice": names});
        promoted(&[json!({"promotion": promotion}), later])
    };
    lacking(&["a", "b"]).expect(0, PROMOTE, "WARNING: THE PARTNER CANNOT LEARN");
    lacking(&["b"]).expect(0, PROMOTE, "lack the notice that this site is active: b;");
    assert!(!lacking(&[]).expect(0, PROMOTE, "is the leader").contains("notice"));
}

#[test]
fn a_promotion_that_falls_short_names_both_times() {
    let promotion = json!({"epoch": 1, "step": "FellShort", "message": "a segment is damaged",
        "reached": "2026-12-24T15:10:00Z", "archivedUntil": "2026-12-24T15:20:00Z"});
    let mock = promoted(&[json!({"promotion": promotion, "repositoriesWithoutNotice": []})]);
    let text = mock.expect(0, PROMOTE, "a segment is damaged");
    assert!(text.contains("15:10:00Z") && text.contains("15:20:00Z"), "{text}");
}

#[test]
fn a_failed_switchover_shows_the_cause_that_the_operator_names() {
    let mut mock = site("Active");
    let answer = ["Refused", "EpochOver", "the last WAL could not be archived"];
    let text = r#"{"clusterUid":"w","epoch":1}"#;
    mock.after_patch = vec![with_request(&mock.cluster, "site-switchover", text, answer)];
    mock.expect(1, "site switchover pg", answer[2]);
}

#[test]
fn the_status_shows_both_sites_and_the_lag() {
    let mut mock = site("Standby");
    mock.cluster["status"]["master"] = Value::Null;
    mock.pods[0]["metadata"]["labels"]["role"] = json!("replica");
    for (page, replayed) in mock.agents.values_mut().zip(["0/800", "0/800", "0/400"]) {
        page["view"]["postgres"] =
            json!({"is": "standby", "timeline": 1, "streaming": false, "replayed": replayed});
    }
    let text = mock.expect(0, "status", "west, the standby site");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for words in [
        "Partner east, last report 2026-12-24T15:00:09Z",
        "Site lag 2.00 KiB; the last replayed commit is from 2026-12-24T15:00:00Z",
        "pg-2 standby ready 3.00 KiB",
        "LowerLimits: max_connections would fall",
        "Restorable see the active site",
    ] {
        assert!(text.contains(words), "{words}: {text}");
    }
    site("Active").expect(0, "status pg -o json", r#""partner": "east""#);
}

#[test]
fn a_refused_spec_is_named_before_the_question() {
    let mut mock = site("Standby");
    mock.cluster["status"]["conditions"] = json!([{"type": "SpecValid", "status": "False",
        "reason": "Refused", "message": "a typo", "lastTransitionTime": "2026-12-24T15:30:00Z"}]);
    mock.expect(1, "site promote pg --allow-data-loss", "a typo");
}

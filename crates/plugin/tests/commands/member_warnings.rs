//! What `status` says about the warnings in the agents' pages.

use serde_json::json;

use crate::mock::Mock;

fn warning_of_pg_1(reason: &str) -> Mock {
    let mut mock = Mock::healthy();
    mock.agents.get_mut(&1).unwrap()["warnings"] = json!([{"reason": reason, "message": "the cause"}]);
    mock
}

fn add_condition(mock: &mut Mock, kind: &str, message: &str) {
    let condition = json!({"type": kind, "status": "True", "reason": "Any", "message": message,
        "lastTransitionTime": "2026-12-24T15:30:00Z"});
    mock.cluster["status"]["conditions"].as_array_mut().unwrap().push(condition);
}

#[test]
fn a_warning_needs_attention_unless_the_catalogue_calls_it_harmless() {
    for (reason, code) in [("SettingsChanged", 3), ("OfANewerAgent", 3), ("DurabilityLowered", 0)] {
        warning_of_pg_1(reason).expect(code, "status", &format!("{reason}: the cause (on pg-1)"));
    }
}

#[test]
fn a_warning_is_left_out_once_a_condition_says_the_same() {
    let mut mock = warning_of_pg_1("DivergedWalKept");
    mock.expect(3, "status", "the cause");
    add_condition(&mut mock, "DivergedMember", "pg-1 keeps WAL");
    assert!(!mock.expect(3, "status", "pg-1 keeps WAL").contains("the cause"));

    let mut mock = warning_of_pg_1("VolumeNearlyFull");
    mock.cluster["status"]["members"] = json!([{"name": "pg-1", "problem": "little is left"}]);
    let mut for_another_cause = mock.clone();
    add_condition(&mut for_another_cause, "Degraded", "pg-2 is missing");
    for_another_cause.expect(3, "status", "the cause");
    add_condition(&mut mock, "Degraded", "pg-1 (little is left)");
    assert!(!mock.expect(3, "status", "little is left").contains("the cause"));
}

#[test]
fn a_failing_query_is_shown_once_although_the_page_lists_it_twice() {
    let mut mock = warning_of_pg_1("MonitoringQueryFailed");
    mock.agents.get_mut(&1).unwrap()["findings"] = json!({"failedQueries": ["the cause"]});
    assert_eq!(mock.expect(0, "status", "Monitoring: the cause (on pg-1)").matches("the cause").count(), 1);
}

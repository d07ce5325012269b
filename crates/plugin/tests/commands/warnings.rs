//! What `status` shows of a cluster that has no fault.

use serde_json::json;

use crate::mock::Mock;

#[test]
fn the_warning_of_a_good_condition_is_a_note() {
    for (type_, reason, is_shown) in [
        ("SpecValid", "Accepted", false),
        ("SpecValid", "AcceptedWithWarnings", true),
        ("CertificatesValid", "Valid", false),
        ("CertificatesValid", "HostsNotCovered", true),
    ] {
        let mut mock = Mock::healthy();
        let condition = json!({"type": type_, "status": "True", "reason": reason, "message": "do this",
            "lastTransitionTime": "2026-12-24T15:30:00Z"});
        mock.cluster["status"]["conditions"].as_array_mut().unwrap().push(condition);
        let text = mock.expect(0, "status", "Healthy");
        assert_eq!(text.contains(&format!("Notes\n  {type_}=True: do this")), is_shown, "{text}");
    }
}

/// The first time is not yet half a minute ago, however slowly the test runs.
const TIMES: [(&str, bool); 2] = [("2999-01-01T00:00:00Z", false), ("2020-01-01T00:00:00Z", true)];

#[test]
fn a_new_pod_is_pending_without_advice() {
    for (created, advises) in TIMES {
        let mut mock = Mock::healthy();
        mock.pods[2]["metadata"]["creationTimestamp"] = json!(created);
        mock.pods[2]["status"] = json!({"phase": "Pending"});
        let text = mock.expect(3, "status", "pending");
        assert_eq!(text.contains("kubectl describe"), advises, "{text}");
    }
}

#[test]
fn the_operator_gets_time_to_act_on_an_edit() {
    for (edited, advises) in TIMES {
        let mut mock = Mock::healthy();
        mock.cluster["metadata"]["generation"] = json!(2);
        mock.cluster["metadata"]["managedFields"] =
            json!([{"time": edited}, {"time": TIMES[0].0, "subresource": "status"}]);
        let text = mock.expect(3, "status", "it has not acted on the latest spec");
        assert_eq!(text.contains("check that it runs"), advises, "{text}");
    }
}

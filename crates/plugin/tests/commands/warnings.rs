//! What `status` shows of a cluster that works.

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

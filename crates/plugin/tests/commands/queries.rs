//! What `status` says about the user's queries for metrics.

use serde_json::json;

use crate::mock::Mock;

#[test]
fn a_failing_query_is_shown_once_with_its_members() {
    let mut mock = Mock::healthy();
    assert!(!mock.expect(0, "status", "Healthy").contains("Monitoring"));
    for page in mock.agents.values_mut().skip(1) {
        page["findings"] = json!({"failedQueries": ["the query orders: why"]});
    }
    mock.expect(0, "status", "Monitoring: the query orders: why (on pg-1, pg-2)");
}

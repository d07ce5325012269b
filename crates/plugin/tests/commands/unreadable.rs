//! A cluster that the plugin cannot parse does not keep it from the others.

use serde_json::json;

use crate::mock::Mock;

#[test]
fn an_unreadable_neighbour_is_named_and_affects_only_itself() {
    let mut mock = Mock::healthy();
    let template = (0..200).fold(json!(1), |inner, _| json!({"a": inner}));
    mock.other_clusters = vec![json!({"metadata": {"name": "deep", "namespace": "default"},
        "spec": {"storage": {"size": "1Gi"}, "podTemplate": template}})];
    let why = "PostgresCluster deep -n default cannot be read (spec.podTemplate: is nested deeper";
    assert!(!mock.expect(0, "status pg", "Healthy").contains("deep"));
    assert!(mock.expect(3, "status -A", why).contains("Healthy"));
    mock.expect(1, "status deep", why);
    // Without a name, the readable cluster may be the wrong one.
    mock.expect(1, "explain", "there are several clusters");
}

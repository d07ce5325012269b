//! An object that the plugin cannot parse does not keep it from the others.

use std::sync::{Arc, Mutex};

use serde_json::json;

use crate::mock::Mock;
use crate::object_store::{ObjectStore, Objects, merge};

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

#[test]
fn an_unreadable_backup_does_not_prevent_a_restore() {
    let mut cluster = Mock::healthy().cluster;
    let report = json!({"name": "main", "restorableFrom": "2020-06-01T00:00:00Z"});
    let with_backups = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
        "spec": {"backup": {"repositories": [{"name": "main", "volume": {"size": "1Gi"}}]}},
        "status": {"backup": {"clusterUid": "present", "repositories": [report]},
            "pinned": {"version": 17, "agentImage": "", "oldestAgent": 6}}});
    merge(&mut cluster, &with_backups);
    let mut objects = Objects::default();
    objects.insert("postgresclusters", cluster);
    let odd = json!({"metadata": {"name": "odd"}, "spec": {"cluster": {"name": "other"}}, "status": {"conditions": 1}});
    objects.insert("postgresbackups", odd);
    let store = ObjectStore { objects, controller: Box::new(|_: &mut Objects| {}) };
    let mock = Mock { store: Some(Arc::new(Mutex::new(store))), ..Mock::healthy() };
    let command = "restore pg --as copy --dry-run --to 2020-03-01T00:00:00Z";
    mock.expect(0, command, "PostgresBackup odd -n default cannot be read");
}

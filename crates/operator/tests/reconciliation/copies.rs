//! Tests that a copy of a cluster gets no record before its members have the edits that protect the original.

use operator::{
    build::config_map,
    dereference::objects::ObservedObjects,
    lost_record::{Restoration, restore_record},
};
use serde_json::json;

use crate::{
    common::{accepted, member_pod, nothing, parse, plain_settings, with_spec},
    fake_api::{failure, fake_api},
    status::write_route,
};

const BEFORE: &str =
    "  backup: {repositories: [{name: main, s3: {bucket: b, endpoint: s3.test, credentialsSecret: keys}}]}";

fn with_data_of(uid: &str) -> ObservedObjects {
    let claim = json!({"metadata": {"name": "pgdata-pg-0", "labels": {"matriarch.dev/cluster-uid": uid}}});
    // A route counts only while its pod has the address.
    let mut pod = member_pod(0, true);
    pod.status.as_mut().unwrap().pod_ips = parse(json!([{"ip": "10.0.0.1"}]));
    ObservedObjects { claims: vec![parse(claim)], pods: vec![pod], ..nothing() }
}

/// The members have the settings of `BEFORE`.
async fn is_held(spec: &str, objects: &ObservedObjects) -> bool {
    let before = accepted(BEFORE);
    let settings = json!(config_map::settings(&before, &plain_settings(&before)).unwrap());
    let (calls, requests) = fake_api(move |request| {
        if request.uri().path().ends_with("/pg-settings") {
            (200, settings.clone())
        } else {
            failure(403, "Forbidden", "")
        }
    });
    let outcome = Box::pin(restore_record(&calls, &with_spec(spec), objects)).await;
    let has_begun = requests.lock().unwrap().iter().any(|it| it.uri().path().contains("/leases"));
    assert!(has_begun || matches!(outcome, Restoration::Failed { why } if why.contains("SpecValid")));
    !has_begun
}

#[tokio::test]
async fn only_a_copy_without_a_leader_waits_for_its_precautions() {
    let copy = with_data_of("original");
    let serving = ObservedObjects { slices: write_route(3, "uid-0"), ..copy.clone() };
    let original = with_data_of(&accepted("").uid);
    for spec in [
        BEFORE.replace("main,", "main, readOnly: true,"),
        BEFORE.replace("b,", "b, prefix: copy,"),
        String::new(),
        format!("{BEFORE}\n  postgres: {{parameters: {{max_logical_replication_workers: 0}}}}"),
    ] {
        assert!(is_held(&spec, &copy).await, "{spec}");
        assert!(!is_held(&spec, &serving).await && !is_held(&spec, &original).await, "{spec}");
    }
    assert!(!is_held(&BEFORE.replace("main,", "main, retention: {full: 2},"), &copy).await);
}

//! Tests what the operator still does for a held cluster, and when it does not stop one.

use api::MemberSettings;
use http::Method;
use jiff::Timestamp;
use operator::{
    apply::{Applier, apply, apply_hold},
    build::{config_map, plan::actions::MemberInstructions},
    dereference::objects::ObservedObjects,
    validate::validate,
};
use serde_json::json;

use super::running;
use crate::{
    common::{
        accepted, defaults, member_pod, observed_at, parse, pod_names, uninitialised_record, with_spec,
    },
    fake_api::{failure, fake_api},
    renewal::{day, issued},
};

#[tokio::test]
async fn only_certificates_and_the_size_of_a_full_volume_are_written() {
    const SIZE: u64 = 10 << 30;
    let mut cluster = with_spec("");
    cluster.spec.storage.auto_grow = Some(parse(json!({"limit": "100Gi"})));
    cluster.status = Some(parse(json!({"members": [{"name": "pg-0", "outgrown": SIZE}]})));
    let claim = json!({"metadata": {"name": "pgdata-pg-0", "namespace": "shop", "uid": "claim"},
        "spec": {"volumeName": "volume", "resources": {"requests": {"storage": "10Gi"}}},
        "status": {"phase": "Bound", "capacity": {"storage": "10Gi"}}});
    let objects = ObservedObjects { claims: vec![parse(claim.clone())], ..running(4) };
    let observed = observed_at(day(80), &cluster, &objects);

    let (before, secrets) = (accepted(""), issued().secrets);
    let instructions = MemberInstructions { members: pod_names(1), ..MemberInstructions::default() };
    let settings = config_map::member_settings(&before, &instructions, &[]);
    let settings = config_map::settings(&before, &settings).unwrap();
    let stored = [claim, json!(settings), json!(secrets.authority), json!(secrets.peer)];
    let (calls, requests) = fake_api(move |request| {
        let name = request.uri().path().rsplit('/').next();
        let found = stored.iter().find(|object| object["metadata"]["name"].as_str() == name);
        found.map_or_else(|| failure(404, "NotFound", ""), |object| (200, object.clone()))
    });
    let applier = Applier::new(calls);
    let mut outcome = Box::pin(apply(&applier, &observed, None)).await;
    Box::pin(apply_hold(applier.calls(), &observed, &validate(&observed, &defaults()), &mut outcome)).await;
    assert!(outcome.error().is_none(), "{outcome:?}");

    let requests = requests.lock().unwrap();
    let writes: Vec<_> = requests.iter().filter(|request| request.method() != Method::GET).collect();
    let names: Vec<_> = writes.iter().filter_map(|write| write.uri().path().rsplit('/').next()).collect();
    assert_eq!(names, ["pg-peer-tls", "pgdata-pg-0", "pg-settings"]);
    assert!(writes[0].body()["data"]["tls.crt"].is_string());
    assert_eq!(writes[1].body()["spec"]["resources"]["requests"]["storage"], "15Gi");
    let settings = MemberSettings::from_json(writes[2].body()["data"]["settings.json"].as_str().unwrap());
    assert_eq!(settings.unwrap().members["pg-0"].storage_bytes, Some(SIZE));
}

#[test]
fn a_stop_waits_for_a_restore_or_import() {
    for (bootstrap, status) in [
        ("restore: {repository: store}", json!({})),
        ("import: {host: old, user: shop}", json!({"import": {"phase": "Rows", "member": "pg-0"}})),
    ] {
        let mut cluster = with_spec(&format!("  instances: 0\n  bootstrap: {{{bootstrap}}}"));
        cluster.status = Some(parse(status));
        let pods = vec![member_pod(0, false)];
        let objects = ObservedObjects { record: uninitialised_record(), pods, ..running(4) };
        let hold =
            validate(&observed_at(Timestamp::UNIX_EPOCH, &cluster, &objects), &defaults()).hold.unwrap();
        assert_eq!((hold.unfinished, hold.stops), (Some("restore or import"), false), "{bootstrap}");
    }
}

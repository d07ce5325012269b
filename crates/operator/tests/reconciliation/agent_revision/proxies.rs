//! Tests the condition `ProxyOutdated`, and that an old side-car postpones the members' new agent.

use api::health::Kind;
use k8s_openapi::api::core::v1::Pod;
use operator::dereference::{objects::ObservedObjects, proxy::ObservedProxy};
use serde_json::{Value, json};

use super::{OLD_IMAGE, describe, reconcile, restarted, running};
use crate::common::parse;

#[test]
fn old_proxies_are_reported_and_an_old_sidecar_keeps_the_agent() {
    let sidecar = json!({"oldest": 5, "oldestSidecar": 4, "outdatedSidecars": ["shop-1"]});
    for (report, start, words) in [
        (Value::Null, "Unknown RevisionUnknown", ""),
        (json!({"oldestSidecar": 5}), "Unknown RevisionUnknown", ""),
        (json!({"oldest": 5, "oldestSidecar": 5}), "False ProxiesUpToDate", ""),
        (json!({"oldest": 4}), "True OlderRevision", "pg-pgproxy"),
        (sidecar, "True OlderRevision", "shop-1"),
    ] {
        let mut cluster = restarted("  proxy: {}");
        cluster.status = Some(parse(json!({"proxies": report})));
        let proxy = ObservedProxy { pods: vec![Pod::default()], ..ObservedProxy::default() };
        let (valid, status) = reconcile(&cluster, &ObservedObjects { proxy: Some(proxy), ..running(5) });
        let said = describe(&status, Kind::ProxyOutdated);
        assert!(said.starts_with(start) && said.contains(words), "{report}: {said}");
        assert_eq!(valid.choices.agent_image == OLD_IMAGE, words == "shop-1");
    }
}

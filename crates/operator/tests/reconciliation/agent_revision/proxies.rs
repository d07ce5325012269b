//! Tests the condition `ProxyOutdated`.

use api::{PostgresCluster, conditions::types, names::labels::RESTARTED_AT};
use k8s_openapi::api::core::v1::Pod;
use operator::dereference::{objects::ObservedObjects, proxy::ObservedProxy};
use serde_json::{Value, json};

use super::{OLD_IMAGE, describe, reconcile, restarted, running};
use crate::common::{default_template, plain_settings, with_spec};

const PROXY: &str = "  proxy: {}";

fn with_proxies(agents: u32) -> ObservedObjects {
    let proxy = ObservedProxy { pods: vec![Pod::default()], ..ObservedProxy::default() };
    ObservedObjects { proxy: Some(proxy), ..running(agents) }
}

fn condition(mut cluster: PostgresCluster, agents: u32, report: &Value) -> String {
    cluster.status = Some(serde_json::from_value(json!({"proxies": report})).unwrap());
    describe(&reconcile(&cluster, &with_proxies(agents)).1, types::PROXY_OUTDATED)
}

#[test]
fn revision_2_is_reported_and_changes_nothing_else() {
    for spec in [PROXY, ""] {
        let [old, new] = [2, 4].map(|agents| {
            let objects = if spec.is_empty() { running(agents) } else { with_proxies(agents) };
            let (cluster, mut status) = reconcile(&with_spec(spec), &objects);
            assert_eq!(cluster.choices.agent_image, OLD_IMAGE);
            assert_eq!(describe(&status, types::PROXY_OUTDATED).is_empty(), spec.is_empty());
            assert!(plain_settings(&cluster).proxy.is_none_or(|proxy| proxy.report_revisions));
            assert_eq!(describe(&status, types::AGENT_OUTDATED).contains("revision 2"), agents == 2);
            status
                .conditions
                .retain(|it| ![types::PROXY_OUTDATED, types::AGENT_OUTDATED].contains(&it.type_.as_str()));
            (status.phase, status.conditions, default_template(&cluster))
        });
        assert_eq!(old, new);
    }
}

#[test]
fn each_kind_of_old_proxy_gets_its_remedy() {
    let sidecar = json!({"oldest": 4, "oldestSidecar": 3, "outdatedSidecars": ["shop-1"]});
    for (cluster, agents, report, words, absent) in [
        (&with_spec(PROXY), 2, Value::Null, [RESTARTED_AT, "does not report side-cars"], OLD_IMAGE),
        (&restarted(PROXY), 2, Value::Null, ["are replaced when", "side-cars"], RESTARTED_AT),
        (&with_spec(PROXY), 4, json!({"oldest": 3}), ["pg-pgproxy", "are replaced when"], "side-car"),
        (&with_spec(PROXY), 4, sidecar, ["shop-1", OLD_IMAGE], "pg-pgproxy"),
        (&with_spec(""), 2, Value::Null, ["pg-pgproxy", "five minutes"], RESTARTED_AT),
    ] {
        let said = condition(cluster.clone(), agents, &report);
        assert!(said.starts_with("True MayLoseCommits"), "{said}");
        assert!(words.iter().all(|word| said.contains(word)) && !said.contains(absent), "{said}");
    }
}

#[test]
fn only_the_leaders_report_clears_the_condition() {
    for (agents, report, expected) in [
        (4, Value::Null, "Unknown RevisionUnknown"),
        (0, Value::Null, "Unknown RevisionUnknown"),
        (4, json!({"oldestSidecar": 4}), "Unknown RevisionUnknown"),
        (4, json!({"oldest": 4}), "False ProxiesUpToDate"),
        (4, json!({"oldest": 4, "oldestSidecar": 5}), "False ProxiesUpToDate"),
    ] {
        let said = condition(with_spec(PROXY), agents, &report);
        assert!(said.starts_with(expected), "{report}: {said}");
    }
}

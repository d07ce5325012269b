//! Tests that a cluster without data is refused for a field that cannot take effect.

use api::{PostgresCluster, Restore, names::labels, trial_restore::temporary_cluster};
use kube::ResourceExt as _;
use operator::{dereference::objects::ObservedObjects, validate::validate};
use serde_json::json;

use crate::{
    common::{defaults, nothing, parse, plain_settings, with_spec},
    status::{healthy, observe},
};

const BACKUP: &str = "  backup: {repositories: [{name: main, encryptionSecret: key, gcs: {bucket: b, credentialsSecret: key}}]}";

fn cluster(spec: &str) -> PostgresCluster {
    with_spec(&format!("{BACKUP}\n  {spec}"))
}

/// No data, and the original `old`.
fn new() -> ObservedObjects {
    let original = PostgresCluster {
        status: parse(json!({"backup": {"clusterUid": "first"}})),
        ..cluster("bootstrap: {init: {locale: de_DE.utf8}}")
    };
    ObservedObjects { restore_source: Some(Box::new(original)), ..nothing() }
}

fn refusal(cluster: &PostgresCluster, objects: &ObservedObjects) -> Option<String> {
    validate(&observe(cluster, objects), &defaults()).cluster.err().map(|it| it.to_string())
}

#[test]
fn only_a_cluster_without_data_is_refused() {
    for (spec, field) in [
        ("bootstrap: {restore: {cluster: old}, init: {sql: [{text: mask}]}}", "bootstrap.init.sql"),
        ("bootstrap: {restore: {repository: main}, init: {sql: [{text: mask}]}}", "bootstrap.init.sql"),
        ("bootstrap: {restore: {cluster: old}, init: {locale: sv_SE.utf8}}", "bootstrap.init.locale"),
        (
            "bootstrap: {restore: {cluster: old}, init: {dataChecksums: false}}",
            "bootstrap.init.dataChecksums",
        ),
        (
            "bootstrap: {restore: {cluster: old, target: {name: a, exclusive: true}}}",
            "bootstrap.restore.target.exclusive",
        ),
        ("durability: {mode: async, acrossZones: true}", "durability.acrossZones"),
        ("failover: {priorities: {shop-1: 5}}", "failover.priorities.shop-1"),
        ("proxy: {maxPinned: 5}", "proxy.maxPinned"),
        ("services: {proxy: {type: NodePort}}", "services.proxy"),
        ("services: {proxyRead: {type: NodePort}}", "services.proxyRead"),
    ] {
        let mut cluster = cluster(spec);
        let why = refusal(&cluster, &new()).expect(spec);
        assert!(why.starts_with(&format!("{field}: ")), "{why}");
        assert_eq!(refusal(&cluster, &healthy()), None, "{spec}");
        cluster.annotations_mut().insert(labels::IN_PLACE_RESTORE.to_owned(), "journal".to_owned());
        assert_eq!(refusal(&cluster, &new()), None, "{spec}");
    }
}

#[test]
fn fields_that_can_take_effect_and_those_of_the_original_are_accepted() {
    for spec in [
        "bootstrap: {restore: {repository: main, optional: true}, init: {sql: [{text: schema}]}}",
        "bootstrap: {restore: {cluster: old}, init: {locale: de_DE.utf8}}",
        "bootstrap: {restore: {cluster: old, target: {xid: '7', exclusive: true}}}",
        "bootstrap: {restore: {cluster: old}}\n  proxy: {maxPinned: 5}",
        "failover: {priorities: {pg-7: 5, pg--spare-0: 1}}",
        "proxy: {mode: transaction, maxPinned: 5}\n  services: {proxy: {type: NodePort}}",
    ] {
        assert_eq!(refusal(&cluster(spec), &new()), None, "{spec}");
    }
}

#[test]
fn the_drill_of_a_cluster_with_first_sql_and_a_generated_key_is_accepted() {
    let mut original = cluster("bootstrap: {init: {locale: de_DE.utf8, sql: [{text: schema}]}}");
    original.spec.backup.as_mut().unwrap().repositories[0].encryption_secret = None;
    let restore = Restore { repository: Some("main".to_owned()), ..Restore::default() };
    let mut drill = temporary_cluster(&original, restore).unwrap();
    drill.metadata.uid = Some("drill".to_owned());
    assert_eq!(refusal(&drill, &nothing()), None);
}

#[test]
fn a_restore_skips_its_rebuild_only_for_the_accepted_image() {
    for (image, is_passed_on) in [("mine", true), ("earlier", false)] {
        let copy = cluster(&format!(
            "image: mine\n  update: {{acceptCollationChangeOf: {image}}}\n  bootstrap: {{restore: {{cluster: old}}}}"
        ));
        let validated = validate(&observe(&copy, &new()), &defaults()).cluster.unwrap();
        assert_eq!(plain_settings(&validated).accept_collation_change_of.is_some(), is_passed_on);
    }
}

//! Tests the conditions and the restores that follow from `status.site`.

use api::{PostgresCluster, Restore};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kubernetes::record::RecordRead;
use operator::dereference::objects::ObservedObjects;
use serde_json::{Value, json};

use crate::common::{defaults, nothing, parse, with_spec};
use crate::status::{healthy, observe, status_of};

pub(crate) const STANDBY_LEASE: &str =
    include_str!("../../../../tests/released/v5/records/standby-site.json");
const SPEC: &str = "  site: {name: east, partner: west}
  backup:
    repositories:
    - {name: near, volume: {size: 1Gi}}
    - {name: far, encryptionSecret: key, gcs: {bucket: b, credentialsSecret: key}}";

fn site(role: &str, field: &str, value: Value) -> PostgresCluster {
    let mut status = json!({"role": role, "clusterUid": "east", "state": "Current", "message": "why"});
    status[field] = value;
    PostgresCluster { status: parse(json!({"site": status})), ..with_spec(SPEC) }
}

fn condition(cluster: &PostgresCluster, type_: &str) -> Option<Condition> {
    let mut objects = healthy();
    if cluster.is_standby_site() {
        objects.record = RecordRead::of(serde_json::from_str(STANDBY_LEASE).unwrap());
    }
    status_of(cluster, &objects).conditions.into_iter().find(|it| it.type_ == type_)
}

#[test]
fn warnings_are_conditions_at_both_sites_and_hold_up_nothing() {
    let warnings = json!([
        {"reason": "PasswordsDiffer", "message": "shop/orders"},
        {"reason": "LowerLimits", "message": "max_connections"},
    ]);
    for role in ["Active", "Standby"] {
        let warned = site(role, "warnings", warnings.clone());
        assert_eq!(condition(&warned, "SiteWarning").unwrap().message, "shop/orders; max_connections");
        assert_eq!(condition(&warned, "PasswordsDiffer").unwrap().message, "shop/orders");
        for type_ in ["Ready", "StandbySiteCurrent"] {
            assert_eq!(condition(&warned, type_).unwrap().status, "True", "{type_} at {role}");
        }
        let corrected = site(role, "warnings", json!([]));
        assert_eq!(condition(&corrected, "SiteWarning").or(condition(&corrected, "PasswordsDiffer")), None);
    }
}

#[test]
fn a_standby_site_is_not_ready_while_neither_site_is_active() {
    let ready = |state| condition(&site("Standby", "state", json!(state)), "Ready").unwrap();
    assert_eq!(ready("RolesDiffer").status, "False");
    assert_eq!(ready("RolesDiffer").reason, "NoMaster");
    assert_eq!(ready("PartnerSilent").status, "True", "the partner may well accept writes");
}

fn resolve(restore: &str, source: PostgresCluster) -> Result<Restore, String> {
    let copy = with_spec(&format!("  bootstrap: {{restore: {restore}}}"));
    let objects = ObservedObjects { restore_source: Some(Box::new(source)), ..nothing() };
    let validated = operator::validate::validate(&observe(&copy, &objects), &defaults()).cluster;
    validated.map(|it| it.spec.bootstrap.restore.unwrap()).map_err(|refusal| refusal.to_string())
}

#[test]
fn a_standby_site_is_restored_from_the_directory_of_the_active_site() {
    let mut source = site("Standby", "directory", json!("west-t02"));
    // This report is from its own time as the active site, and that directory may have abandoned commits.
    source.status.as_mut().unwrap().leader.backup = parse(json!({"clusterUid": "east"}));
    let restore = resolve("{cluster: old}", source.clone()).unwrap();
    assert_eq!(restore.cluster_uid.as_deref(), Some("west-t02"));
    assert_eq!(restore.repository.as_deref(), Some("old/far"));
    assert!(resolve("{cluster: old, repository: near}", source).unwrap_err().contains("object store"));

    let refusal = resolve("{cluster: old}", site("Standby", "directory", Value::Null)).unwrap_err();
    assert!(refusal.contains("active site") && !refusal.contains("BackupHealthy"), "{refusal}");
}

#[test]
fn a_standby_site_does_not_confirm_the_end_of_the_archive() {
    let describe = |restore: &str| {
        let source = site("Standby", "directory", json!("west-t02"));
        let copy = with_spec(&format!("  bootstrap: {{restore: {restore}}}"));
        let objects = ObservedObjects { restore_source: Some(Box::new(source)), ..nothing() };
        operator::build::original::describe(&observe(&copy, &objects))
    };
    let silent = describe("{cluster: old}").unwrap();
    assert_eq!((silent.position, silent.problem), (None, None));
    assert!(describe("{cluster: old, clusterUid: east}").is_none());
    assert!(describe("{cluster: old, target: {time: '2026-01-01T00:00:00Z'}}").is_none());
}

#[test]
fn a_standby_site_accepts_the_field_of_a_finished_upgrade() {
    let mut cluster = site("Standby", "warnings", json!([]));
    cluster.spec.site.as_mut().unwrap().group = parse(json!("shop"));
    cluster.spec.version = Some(17);
    cluster.spec.update.major = parse(json!({"to": 17}));
    let record = RecordRead::of(serde_json::from_str(STANDBY_LEASE).unwrap());
    let observed = observe(&cluster, &ObservedObjects { record, ..healthy() });
    operator::validate::validate(&observed, &defaults()).cluster.unwrap();
}

//! Tests what `spec.backup` adds to a cluster's objects, and that nothing is added without the field.

use std::collections::BTreeSet;

use crate::common::{accepted, default_template, plain_settings};
use operator::{
    build::{backup, rbac},
    dereference::facts::template_hash,
};

const BACKUP: &str =
    "  backup: {repositories: [{name: main, s3: {bucket: b, endpoint: s3.test, credentialsSecret: keys}}]}";

#[test]
fn a_pod_has_pgbackrest_only_with_backups() {
    let pod = |spec: &str| {
        let template = default_template(&accepted(spec));
        let hash = template_hash(template.metadata.as_ref()).map(str::to_owned);
        (serde_json::to_string(&template.spec).unwrap(), hash)
    };
    let (without, with) = (pod(""), pod(BACKUP));
    assert!(!without.0.contains("pgbackrest") && !without.0.contains("nsswitch"));
    assert!(with.0.contains(r#""--pgbackrest","/matriarch/bin/pgbackrest""#), "{}", with.0);
    assert!(with.0.contains(r#""mountPath":"/etc/nsswitch.conf""#), "{}", with.0);
    assert_ne!(without.1, with.1, "members are replaced");
    let schedules = "main, retention: {full: 2},";
    let changed = BACKUP
        .replace("]}", "], schedules: [{name: a, cron: '@daily', type: full}]}")
        .replace("main,", schedules);
    assert_eq!(pod(&changed), with, "no member is replaced for schedules");
}

#[test]
fn members_read_the_secrets_of_their_repositories_and_no_others() {
    let secrets = |spec: &str| {
        let cluster = accepted(spec);
        let mut role = rbac::role(&cluster, &BTreeSet::new());
        let before = role.clone();
        backup::allow_secrets(&mut role, &cluster);
        let rules = role.rules.unwrap_or_default().split_off(before.rules.unwrap_or_default().len());
        rules.into_iter().flat_map(|rule| rule.resource_names.unwrap_or_default()).collect::<Vec<_>>()
    };
    assert_eq!(secrets(""), Vec::<String>::new());
    assert_eq!(secrets(BACKUP), ["keys", "pg-backup-key"]);
    assert_eq!(
        secrets(&BACKUP.replace("credentialsSecret: keys", "identity: podIdentity")),
        ["pg-backup-key"]
    );
    let own = BACKUP.replace("name: main,", "name: main, encryptionSecret: mine,");
    assert_eq!(secrets(&own.replace("b, ", "b, caSecret: ca, ")), ["ca", "keys", "mine"]);
}

#[test]
fn members_get_the_name_of_the_generated_key() {
    let repository = plain_settings(&accepted(BACKUP)).backup.unwrap().repositories.remove(0);
    assert_eq!(repository.encryption_secret.as_deref(), Some("pg-backup-key"));
}

#[test]
fn only_what_eks_reads_when_a_pod_is_created_replaces_pods() {
    let hash = |spec: &str| crate::common::default_hash(&accepted(spec));
    let annotated =
        |annotations: &str| hash(&format!("{BACKUP}\n  serviceAccount: {{annotations: {annotations}}}"));
    assert_eq!(annotated("{iam.gke.io/gcp-service-account: a}"), hash(BACKUP));
    assert_ne!(annotated("{eks.amazonaws.com/role-arn: a}"), hash(BACKUP));
    assert_ne!(annotated("{eks.amazonaws.com/role-arn: a}"), annotated("{eks.amazonaws.com/role-arn: b}"));
    let identity = BACKUP.replace("credentialsSecret: keys", "identity: podIdentity");
    assert_ne!(hash(&identity), hash(BACKUP));
    assert_eq!(hash(&identity.replace("name: main", "name: original/main")), hash(BACKUP));
}

#[test]
fn settings_with_an_identity_have_the_field_that_released_agents_require() {
    let cluster = accepted(&BACKUP.replace("credentialsSecret: keys", "identity: podIdentity"));
    let settings = serde_json::to_value(plain_settings(&cluster)).unwrap();
    assert_eq!(settings["backup"]["repositories"][0]["s3"]["credentialsSecret"], "");
}

#[test]
fn the_spellings_of_one_endpoint_are_one_location() {
    let location = |endpoint: &str| {
        let store = serde_json::json!({"endpoint": endpoint, "bucket": "backups"});
        api::Store::S3(&serde_json::from_value(store).unwrap()).location()
    };
    for (one, other, is_same) in [
        ("Store.example", "store.example:443", true),
        ("minio.storage:9000", "minio.storage.svc.cluster.local:9000", true),
        ("s3.amazonaws.com", "s3.eu-central-1.amazonaws.com", true),
        ("minio.storage:9000", "minio.storage:9001", false),
        ("a.elb.amazonaws.com", "b.elb.amazonaws.com", false),
    ] {
        assert_eq!(location(one) == location(other), is_same, "{one} and {other}");
    }
}

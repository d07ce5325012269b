//! Tests clusters whose data is older than the operator's note on their volumes.

use api::{FixedField, PostgresCluster, SuperuserLogin, health::Kind, names::labels};
use jiff::Timestamp;
use operator::{
    build::volume_note,
    dereference::{ObservedCluster, objects::ObservedObjects},
    status::{StatusInputs, compute_status},
    validate::validate,
};
use serde_json::json;

use crate::common::{
    accepted, default_hash, defaults, led_by_pg_0, nothing, observed_at, parse, plain_settings, record,
    rolled_out, with_spec,
};

const RESTORE: &str = "  bootstrap: {restore: {cluster: other}}";

/// What a deleted cluster has left, whose first leader had this timeline.
fn left_behind(first_timeline: u32, note: Option<String>) -> ObservedObjects {
    let mut content = led_by_pg_0(3, &json!([]));
    content["history"] = json!([{"epoch": 1, "timeline": first_timeline, "forkLsn": null}]);
    let annotations = note.map(|note| json!({labels::VOLUME_NOTE: note}));
    let claim = json!({"metadata": {"name": "pgdata-pg-0", "labels": {labels::CLUSTER_UID: "the-first"},
        "annotations": annotations}});
    ObservedObjects { record: record(&content), claims: vec![parse(claim)], ..nothing() }
}

fn observe(cluster: &PostgresCluster, objects: &ObservedObjects) -> ObservedCluster {
    observed_at(Timestamp::UNIX_EPOCH, cluster, objects)
}

/// The note that the operator writes for this cluster.
fn note(observed: &ObservedCluster) -> String {
    let valid = validate(observed, &defaults()).cluster.unwrap();
    serde_json::to_string(&volume_note::build(&valid, observed)).unwrap()
}

fn restore_skipped(observed: &ObservedCluster) -> Option<String> {
    let conditions = compute_status(&StatusInputs::of_observed(observed)).conditions;
    conditions.into_iter().find(|it| it.type_ == Kind::RestoreSkipped).map(|it| it.status)
}

#[test]
fn without_a_note_a_restore_counts_as_skipped_only_with_proof() {
    let cluster = with_spec(RESTORE);
    assert_eq!(restore_skipped(&observe(&cluster, &left_behind(1, None))).unwrap(), "True", "made by initdb");
    assert_eq!(restore_skipped(&observe(&cluster, &left_behind(2, None))).unwrap(), "Unknown");
    let own = with_spec("  bootstrap: {restore: {repository: main, clusterUid: the-first}}");
    assert_eq!(restore_skipped(&observe(&own, &left_behind(2, None))).unwrap(), "True", "its own backups");
}

#[test]
fn a_storage_class_that_adopted_volumes_do_not_have_is_reported() {
    let (mut cluster, mut objects) = (with_spec(""), left_behind(1, None));
    objects.claims[0].spec = parse(json!({"storageClassName": "slow"}));
    for (class, is_reported) in [("fast", true), ("slow", false)] {
        cluster.spec.storage.storage_class = Some(class.to_owned());
        let conditions = compute_status(&StatusInputs::of_observed(&observe(&cluster, &objects))).conditions;
        let valid = conditions.into_iter().find(|it| it.type_ == Kind::SpecValid).unwrap();
        assert_eq!(valid.message.contains("keep the class slow"), is_reported, "{}", valid.message);
    }
}

#[test]
fn a_cluster_that_an_earlier_release_restored_is_no_mistake() {
    let mut living = with_spec(RESTORE);
    living.metadata.uid = Some("the-first".to_owned());
    let upgraded = observe(&living, &left_behind(2, None));
    assert_eq!(restore_skipped(&upgraded), None);
    assert_eq!(validate(&upgraded, &defaults()).correctable, []);
    let again = observe(&with_spec(RESTORE), &left_behind(2, Some(note(&upgraded))));
    assert_eq!(restore_skipped(&again).unwrap(), "False");
}

#[test]
fn a_guessed_version_is_neither_noted_nor_fixed() {
    let wrong = observe(&with_spec("  version: 18"), &left_behind(1, None));
    let validation = validate(&wrong, &defaults());
    assert!(validation.correctable.contains(&FixedField::Version));
    let templates = rolled_out(&validation.cluster.unwrap()).templates;
    let objects = ObservedObjects { templates, ..left_behind(1, Some(note(&wrong))) };
    let corrected = validate(&observe(&with_spec("  version: 17"), &objects), &defaults()).cluster.unwrap();
    assert_eq!((corrected.choices.version, corrected.image.as_str()), (17, "registry.test/postgres:17"));
}

#[test]
fn network_logins_outlive_a_cluster_only_if_they_were_its_default_and_in_effect() {
    let (local, network) = (SuperuserLogin::Local, SuperuserLogin::Network);
    for (default, written, later) in
        [(network, None, network), (network, Some(local), local), (local, Some(network), local)]
    {
        let mut before = accepted("");
        (before.choices.superuser_login, before.spec.postgres.superuser_login) = (default, written);
        let note = volume_note::build(&before, &observe(&with_spec(""), &nothing()));
        let objects = left_behind(1, serde_json::to_string(&note).ok());
        let validation = validate(&observe(&with_spec(""), &objects), &defaults());
        assert!(!validation.is_login_assumed);
        assert_eq!(validation.cluster.unwrap().superuser_login(), later, "{default:?} {written:?}");
    }
}

/// The cluster that has made the data of [`left_behind`].
fn living(spec: &str) -> PostgresCluster {
    let mut cluster = with_spec(spec);
    cluster.metadata.uid = Some("the-first".to_owned());
    cluster
}

#[test]
fn an_edit_of_the_restore_or_the_sql_reaches_no_pod() {
    const SQL: &str = "  bootstrap: {init: {sql: [{configMap: {name: a, key: b}}]}}";
    for (before, after) in [("", RESTORE), (RESTORE, ""), (RESTORE, SQL), (SQL, "")] {
        let first = observe(&living(before), &left_behind(2, None));
        let made = validate(&first, &defaults()).cluster.unwrap();
        let stateful_set = rolled_out(&made).stateful_set;
        // The volumes have a note, or were adopted without one.
        for (edited, note) in [(living(after), Some(note(&first))), (with_spec(after), None)] {
            let is_noted = note.is_some();
            let objects = ObservedObjects { stateful_set: stateful_set.clone(), ..left_behind(2, note) };
            let validation = validate(&observe(&edited, &objects), &defaults());
            let valid = validation.cluster.unwrap();
            assert_eq!(default_hash(&valid), default_hash(&made), "{before} to {after}, {is_noted}");
            if is_noted {
                assert_eq!(plain_settings(&valid).restore, plain_settings(&made).restore);
                assert_eq!(validation.correctable, [], "the rest of init stays fixed");
            }
        }
    }
}

#[test]
fn only_a_cluster_that_was_created_for_a_restore_is_not_ready_without_it() {
    let objects = left_behind(1, Some(note(&observe(&living(""), &left_behind(1, None)))));
    let status = |cluster: &_| compute_status(&StatusInputs::of_observed(&observe(cluster, &objects)));
    let reason = |cluster: &_| {
        status(cluster).conditions.into_iter().find(|it| it.type_ == Kind::RestoreSkipped).map(|it| it.reason)
    };
    let edited = |before, after| {
        let mut cluster = with_spec(after);
        cluster.status.get_or_insert_default().operator = status(&with_spec(before));
        cluster.metadata.generation = Some(2);
        cluster
    };
    assert_eq!(reason(&living(RESTORE)).unwrap(), "ChangedLater");
    assert_eq!(reason(&with_spec(RESTORE)).unwrap(), "RestoreSkipped");
    assert_eq!(reason(&edited(RESTORE, RESTORE)).unwrap(), "RestoreSkipped");
    assert_eq!(reason(&edited("", RESTORE)).unwrap(), "ChangedLater");
    assert_eq!(reason(&with_spec("  bootstrap: {restore: {repository: main, optional: true}}")), None);
}

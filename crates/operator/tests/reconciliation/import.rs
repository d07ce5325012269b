//! Tests what the operator decides and reports before, during and after an import.

use api::{OperatorStatus, Phase, PostgresCluster, names::labels};
use kube::ResourceExt as _;
use operator::{
    build::volume_note, config::Defaults, dereference::objects::ObservedObjects, validate::validate,
};
use serde_json::{Value, json};

use crate::common::{
    accepted, default_hash, defaults, member_pod, nothing, parse, rolled_out, uninitialised_record, with_spec,
};
use crate::status::{assert_condition, healthy, observe, status_of};

const IMPORT: &str = "  bootstrap: {import: {host: old, user: shop}}";

/// The cluster that has made the record of the fixtures.
fn living(spec: &str, status: &Value) -> PostgresCluster {
    let mut cluster = PostgresCluster { status: parse(status.clone()), ..with_spec(spec) };
    cluster.metadata.uid = Some("the-first".to_owned());
    cluster
}

fn attempt(phase: &str) -> Value {
    json!({"import": {"phase": phase, "member": "pg-0", "observedGeneration": 1, "updatedAt": "2026-01-01T00:09:55Z"}})
}

fn done(report: Value) -> Value {
    let mut status = attempt("Done");
    status["import"]["report"] = report;
    status["import"]["report"]["source"] = json!({"host": "old", "port": 5432, "databases": {"app": "app"}});
    status
}

fn without_data() -> ObservedObjects {
    let pods = (0..3).map(|ordinal| member_pod(ordinal, false)).collect();
    ObservedObjects { record: uninitialised_record(), pods, ..nothing() }
}

fn made_with(spec: &str) -> ObservedObjects {
    let note = volume_note::build(&accepted(spec), &observe(&with_spec(spec), &nothing()));
    let claim = json!({"metadata": {"name": "pgdata-pg-0", "labels": {labels::CLUSTER_UID: "the-first"},
        "annotations": {labels::VOLUME_NOTE: json!(note).to_string()}}});
    ObservedObjects { claims: vec![parse(claim)], ..healthy() }
}

fn import_conditions(status: &OperatorStatus) -> String {
    let found = status.conditions.iter().filter(|it| it.type_.starts_with("Import"));
    found.map(|it| format!("{} {}", it.status, it.reason)).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_running_import_is_progress_until_its_member_falls_silent_or_one_is_missing() {
    let status = status_of(&living(IMPORT, &attempt("Rows")), &without_data());
    assert_eq!((status.phase, import_conditions(&status)), (Some(Phase::Initialising), String::new()));
    assert_condition(&status, "Reconciling", "True", "Initialising");
    assert_condition(&status, "Degraded", "False", "Importing");

    let (mut silent, mut short) = (attempt("Rows"), without_data());
    silent["import"]["updatedAt"] = json!("2026-01-01T00:01:00Z");
    short.pods.pop();
    for (reported, objects) in [(silent, &without_data()), (attempt("Rows"), &short)] {
        assert_condition(
            &status_of(&living(IMPORT, &reported), objects),
            "Degraded",
            "True",
            "MembersMissing",
        );
    }
}

#[test]
fn an_import_that_was_given_up_is_stalled_until_a_user_acts() {
    let failed = |phase| {
        let mut status = attempt(phase);
        status["import"]["obstacles"] = json!(["x".repeat(2000), "the last remedy"]);
        status["members"] = json!([{"name": "pg-0", "problem": "cut short"}]);
        living(IMPORT, &status)
    };
    let expect = |cluster: &PostgresCluster, type_| {
        assert_condition(&status_of(cluster, &without_data()), type_, "True", "CannotInitialise")
    };
    let message = expect(&failed("GivenUp"), "Stalled");
    assert!(message.contains("the last remedy; no further") && !message.contains("cut short"), "{message}");
    assert!(expect(&failed("Finishing"), "Reconciling").contains("a restart would discard it"));
    let (mut edited, mut restarted) = (failed("GivenUp"), failed("GivenUp"));
    edited.metadata.generation = Some(2);
    restarted.annotations_mut().insert(labels::RESTARTED_AT.to_owned(), "now".to_owned());
    assert!(expect(&edited, "Reconciling").ends_with("pg-0: cut short"));
    for cluster in [failed("Failed"), restarted] {
        expect(&cluster, "Reconciling");
    }
}

#[test]
fn the_conditions_say_whether_the_data_is_that_of_the_source() {
    let (other_host, other_user) = (IMPORT.replace("old", "other"), IMPORT.replace("shop", "other"));
    let written = done(json!({"changedTables": ["shop.public.orders"]}));
    let over_an_empty_record = PostgresCluster { status: parse(done(json!({}))), ..with_spec(IMPORT) };
    let cases = vec![
        (IMPORT, living(IMPORT, &done(json!({}))), "False SourceUnchanged"),
        (IMPORT, over_an_empty_record, "False SourceUnchanged"),
        (IMPORT, living(IMPORT, &done(json!({"changesUnknown": ["a standby"]}))), "Unknown ChangesUnknown"),
        (IMPORT, living(IMPORT, &attempt("Finishing")), ""),
        (IMPORT, living(&other_user, &written), "True SourceWritten"),
        (IMPORT, living(&other_host, &written), "True ChangedLater, True SourceWritten"),
        (IMPORT, living("", &written), ""),
        (IMPORT, with_spec(IMPORT), "True DataExisted"),
        (IMPORT, living(IMPORT, &json!({"restored": {"lsn": "0/1"}})), "True RestoredInstead"),
        (
            IMPORT,
            living(IMPORT, &json!({"epoch": 1, "import": attempt("Rows")["import"]})),
            "True DataExisted",
        ),
        ("", living(IMPORT, &attempt("Failed")), "True DataExisted"),
    ];
    for (first, cluster, wanted) in cases {
        let status = status_of(&cluster, &made_with(first));
        assert_eq!(import_conditions(&status), wanted, "{:?}", cluster.status);
        assert_condition(&status, "Ready", "True", "Writable");
    }
}

#[test]
fn a_new_operator_replaces_no_pod_of_a_running_import() {
    let mut newer = Defaults { agent_image: "registry.test/matriarch:2".to_owned(), major: 18, ..defaults() };
    newer.images.insert(17, "registry.test/postgres:17.99".to_owned());
    let first =
        validate(&observe(&living(IMPORT, &json!({})), &without_data()), &defaults()).cluster.unwrap();
    let objects = ObservedObjects { templates: rolled_out(&first).templates, ..without_data() };
    let corrected = format!("{IMPORT}\n  version: 18");
    for (spec, phase, is_kept) in
        [(IMPORT, "Rows", true), (IMPORT, "Failed", false), (&corrected, "Rows", false)]
    {
        let valid = validate(&observe(&living(spec, &attempt(phase)), &objects), &newer).cluster.unwrap();
        assert_eq!(default_hash(&valid) == default_hash(&first), is_kept, "{spec} {phase}");
    }
}

#[test]
fn excluded_extensions_need_version_17_until_there_is_data() {
    let refusal = |version: u8, objects: &ObservedObjects| {
        let import = IMPORT.replace("shop", "shop, excludeExtensions: [set_user]");
        let cluster = living(&format!("{import}\n  version: {version}\n  image: own"), &json!({}));
        validate(&observe(&cluster, objects), &defaults()).cluster.err().map(|it| it.to_string())
    };
    assert!(refusal(16, &without_data()).unwrap().starts_with("bootstrap.import.excludeExtensions"));
    assert_eq!(refusal(17, &without_data()), None);
    assert_eq!(refusal(16, &healthy()), None);
}

#[test]
fn a_removal_cannot_turn_an_unfinished_import_into_an_empty_database() {
    let is_refused = |status: &Value, objects: &ObservedObjects| {
        validate(&observe(&living("", status), objects), &defaults()).cluster.is_err()
    };
    assert!(is_refused(&attempt("Rows"), &without_data()));
    assert!(!is_refused(&json!({}), &without_data()));
    assert!(!is_refused(&attempt("Done"), &healthy()));
}

#[test]
fn the_data_of_a_rehearsal_is_not_ready_for_the_real_import() {
    let rehearsal = IMPORT.replace("shop", "shop, acceptMissingWrites: true");
    let (volumes, written) = (made_with(&rehearsal), done(json!({"changedTables": ["shop.public.orders"]})));
    for cluster in [with_spec(IMPORT), living(IMPORT, &written)] {
        let status = status_of(&cluster, &volumes);
        assert_condition(&status, "Ready", "False", "ImportIncomplete");
        assert_condition(&status, "Stalled", "True", "ImportIncomplete");
        assert_eq!(status.phase, Some(Phase::Degraded));
    }
    let restored = living(IMPORT, &json!({"restored": {"lsn": "0/1"}}));
    for cluster in [&with_spec(&rehearsal), &living(&rehearsal, &written), &with_spec(""), &restored] {
        assert_condition(&status_of(cluster, &volumes), "Ready", "True", "Writable");
    }
}

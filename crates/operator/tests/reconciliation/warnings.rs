//! Tests that every warning about an accepted spec is in `SpecValid` and in one Event.

use api::{
    PostgresCluster, PostgresClusterStatus, Restore, health::Reason, trial_restore::temporary_cluster,
};
use kube::Resource as _;
use kubernetes::{events::EventRecorder, record::RecordRead};
use operator::{
    apply::ApplyOutcome,
    dereference::{ObservedCluster, objects::ObservedObjects},
    status::{StatusInputs, compute_status, report_status},
};
use serde_json::json;

use crate::{
    common::{parse, rolled_out, validated, with_spec},
    fake_api::fake_api,
    site_status::STANDBY_LEASE,
    status::{assert_condition, healthy, observe, status_of},
};

pub(crate) const BACKUP: &str = "  backup: {repositories: [{name: main, volume: {size: 1Gi}}]}\n";
const CLEAR_TEXT: &str = "hostssl all all all ldap ldapserver=a ldapbindpasswd=hunter2";
const NO_BACKUPS: &str = "makes no backups";

/// The notes of the warning Events that an operator sends which has only just started.
pub(crate) async fn warning_events(observed: &ObservedCluster) -> Vec<String> {
    Box::pin(warning_events_of(&StatusInputs::of_observed(observed))).await
}

async fn warning_events_of(inputs: &StatusInputs<'_>) -> Vec<String> {
    let stored = json!(inputs.observed.cluster);
    let (calls, log) = fake_api(move |request| {
        let is_event = request.uri().path().contains("/events");
        (200, if is_event { request.body().clone() } else { stored.clone() })
    });
    let events = EventRecorder::new(calls.clone(), "matriarch-operator", "test");
    let applied = ApplyOutcome::default();
    Box::pin(report_status(&calls, &events, inputs, &applied)).await.unwrap();
    let requests = log.lock().unwrap();
    let warnings = requests.iter().map(http::Request::body).filter(|it| it["type"] == "Warning");
    warnings.map(|it| it["note"].as_str().unwrap().to_owned()).collect()
}

/// Stores the new status in `cluster`, and returns the notes of the warning Events.
async fn reconcile(cluster: &mut PostgresCluster) -> Vec<String> {
    let observed = Box::new(observe(cluster, &healthy()));
    let notes = Box::pin(warning_events(&observed)).await;
    cluster.status =
        Some(PostgresClusterStatus { operator: status_of(cluster, &healthy()), ..Default::default() });
    notes
}

#[track_caller]
fn assert_one(notes: &[String], words: &str) {
    assert!(matches!(notes, [note] if note.contains(words)), "{words}: {notes:?}");
}

#[tokio::test(start_paused = true)]
async fn each_warning_gets_one_event_when_it_appears() {
    let mut cluster = with_spec(BACKUP);
    assert!(reconcile(&mut cluster).await.is_empty());
    cluster.spec.postgres.hba.push(CLEAR_TEXT.to_owned());
    assert_one(&reconcile(&mut cluster).await, "hba[0] has ldapbindpasswd in clear text");
    assert!(reconcile(&mut cluster).await.is_empty());

    cluster.spec.backup = None;
    assert_one(&reconcile(&mut cluster).await, NO_BACKUPS);
    cluster.spec.postgres.hba.push(CLEAR_TEXT.to_owned());
    assert_one(&reconcile(&mut cluster).await, "hba[1]");
    cluster.spec.postgres.hba.clear();
    assert!(reconcile(&mut cluster).await.is_empty(), "the remaining warning is known");
}

#[tokio::test(start_paused = true)]
async fn a_warning_that_the_last_release_had_only_in_its_message_gets_an_event() {
    let mut cluster = with_spec("");
    reconcile(&mut cluster).await;
    let conditions = &mut cluster.status.as_mut().unwrap().operator.conditions;
    conditions.iter_mut().find(|it| it.type_ == "SpecValid").unwrap().reason = "Accepted".into();
    assert_one(&reconcile(&mut cluster).await, NO_BACKUPS);
}

#[tokio::test(start_paused = true)]
async fn a_second_mistake_gets_an_event_but_a_message_that_changes_by_itself_does_not() {
    for reason in [Reason::Refused, Reason::PodTemplateRefused, Reason::NameTaken] {
        let mut cluster = with_spec(BACKUP);
        for (generation, why, events) in
            [(1, "one", 1), (2, "two", 1), (2, "two again", 0), (3, "two again", 0)]
        {
            cluster.metadata.generation = Some(generation);
            let observed = Box::new(observe(&cluster, &healthy()));
            let refusal = Some((reason, why.to_owned()));
            let inputs = Box::new(StatusInputs { refusal, ..StatusInputs::of_observed(&observed) });
            assert_eq!(
                Box::pin(warning_events_of(&inputs)).await.len(),
                events,
                "{reason} {generation} {why}"
            );
            cluster.status =
                Some(PostgresClusterStatus { operator: compute_status(&inputs), ..Default::default() });
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_refused_parameter_gets_an_event_but_a_second_member_does_not() {
    let mut cluster = with_spec(BACKUP);
    for (pod, why, events) in
        [("pg-0", "bad work_mem", 1), ("pg-1", "bad work_mem", 0), ("pg-1", "bad jit", 1)]
    {
        let member = json!({"name": pod, "parametersRefused": why, "observedGeneration": 1});
        cluster.status.get_or_insert_default().leader.members = vec![parse(member)];
        assert_eq!(reconcile(&mut cluster).await.len(), events, "{pod} {why}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_limit_cuts_a_warning_off() {
    let mut cluster = with_spec("  durability: {whenShort: continue}");
    cluster.spec.postgres.hba = vec![CLEAR_TEXT.to_owned(); 64];
    let notes = reconcile(&mut cluster).await;
    let message =
        assert_condition(&cluster.status.unwrap().operator, "SpecValid", "True", "AcceptedWithWarnings");
    assert_eq!(notes.len(), 3, "{notes:?}");
    for (note, words) in notes.iter().zip(["whenShort", "clear text", NO_BACKUPS]) {
        assert!(note.contains(words) && note.len() < 1024 && message.contains(note.as_str()), "{note}");
    }
    assert!(!message.contains("hunter2"), "{message}");
}

#[test]
fn a_cluster_without_backups_is_told_what_to_do_and_holds_up_no_release() {
    for spec in [String::new(), BACKUP.replace("name:", "readOnly: true, name:")] {
        let status = status_of(&with_spec(&spec), &healthy());
        let message = assert_condition(&status, "SpecValid", "True", "AcceptedWithWarnings");
        assert!(message.contains(NO_BACKUPS) && message.contains("spec.backup"), "{message}");
        // Alerts read the first, and the health checks of Helm, Flux and Argo CD read the others.
        for type_ in ["BackupHealthy", "Stalled", "Reconciling"] {
            assert!(status.conditions.iter().all(|it| it.type_ != type_), "{type_}");
        }
        assert_condition(&status, "Ready", "True", "Writable");
    }
}

#[test]
fn trial_restores_and_standby_sites_are_not_told_to_make_backups() {
    let original = with_spec(BACKUP);
    let restore = Restore { repository: Some("main".to_owned()), ..Restore::default() };
    let mut trial = temporary_cluster(&original, restore).unwrap();
    assert_condition(&status_of(&trial, &healthy()), "SpecValid", "True", "AcceptedWithWarnings");
    trial.metadata.owner_references = Some(vec![original.owner_ref(&()).unwrap()]);
    assert_condition(&status_of(&trial, &healthy()), "SpecValid", "True", "Accepted");

    let record = RecordRead::of(serde_json::from_str(STANDBY_LEASE).unwrap());
    let status = status_of(&with_spec(""), &ObservedObjects { record, ..healthy() });
    assert_condition(&status, "SpecValid", "True", "Accepted");
}

/// The StatefulSet still has the probe of the mode `quorum` when the operator first sees such a spec.
#[test]
fn a_slow_probe_draws_no_warning_before_the_mode_is_async() {
    let probe =
        json!({"spec": {"containers": [{"name": "postgres", "livenessProbe": {"periodSeconds": 60}}]}});
    let mut cluster = with_spec(BACKUP);
    cluster.spec.pod_template = parse(probe);
    let stateful_set = rolled_out(&validated(&cluster).unwrap()).stateful_set;
    cluster.spec.durability.mode = api::DurabilityMode::Async;
    let status = status_of(&cluster, &ObservedObjects { stateful_set, ..healthy() });
    assert_eq!(assert_condition(&status, "SpecValid", "True", "Accepted"), "the spec is accepted");
}

#[test]
fn a_network_policy_that_the_operator_may_not_write_draws_a_warning() {
    for (enabled, reason) in [(true, "AcceptedWithWarnings"), (false, "Accepted")] {
        let cluster = with_spec(&format!("{BACKUP}  networkPolicy: {{enabled: {enabled}}}"));
        let observed = observe(&cluster, &healthy());
        let inputs = StatusInputs { is_network_policy_denied: true, ..StatusInputs::of_observed(&observed) };
        let message = assert_condition(&compute_status(&inputs), "SpecValid", "True", reason);
        assert_eq!(message.contains("no right to networkpolicies"), enabled, "{message}");
    }
}

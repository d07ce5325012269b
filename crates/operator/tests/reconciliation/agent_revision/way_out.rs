//! Tests that the stop of a held cluster begins only if it can end, and that the start after it is safe.

use api::{
    AgentRevision, OperatorStatus, PostgresCluster,
    health::Kind,
    names::{NEW_IMAGE_VARIABLE, labels::AGENT_REVISION},
};
use http::Method;
use jiff::Timestamp;
use kubernetes::nodes::{NodeFacts, NodeLookup};
use operator::{
    apply::{Applier, ApplyOutcome, apply, apply_hold},
    build::{DesiredCluster, build, config_map, network_policy::OperatorPods},
    dereference::{
        objects::ObservedObjects,
        template_memory::{GivenUpTemplate, TemplateMemory},
    },
    status::{StatusInputs, compute_status},
    validate::{cluster::ValidatedCluster, hold::forget_old_templates, validate},
};
use serde_json::json;

use super::{OLD_IMAGE, OWN, describe, restarted, running};
use crate::{
    common::{accepted, default_hash, defaults, member_pod, observed_at, parse, rolled_out, with_spec},
    fake_api::{failure, fake_api},
};

const GOOD_IMAGE: &str = "registry.test/postgres:17";
const OTHER_IMAGE: &str = "  image: other:17";
const MORE_CPU: &str = "  resources: {requests: {cpu: '2'}}";

/// Whether the members stop, or `None` without a hold; and the status if nothing is built.
fn judge(cluster: &PostgresCluster, objects: &ObservedObjects) -> (Option<bool>, OperatorStatus) {
    let observed = observed_at(Timestamp::UNIX_EPOCH, cluster, objects);
    let validation = validate(&observed, &defaults());
    let inputs = StatusInputs::new(&observed, &validation, None, &ApplyOutcome::default(), None);
    (validation.hold.map(|hold| hold.stops), compute_status(&inputs))
}

/// Returns whether the members stop with `instances: 0`, and the condition `AgentOutdated`.
fn stop(mut cluster: PostgresCluster, objects: &ObservedObjects) -> (Option<bool>, String) {
    cluster.spec.instances = 0;
    let (stops, status) = judge(&cluster, objects);
    (stops, describe(&status, Kind::AgentOutdated))
}

#[track_caller]
fn assert_stop_waits(cluster: PostgresCluster, objects: &ObservedObjects, advice: &str) {
    let (stops, said) = stop(cluster, objects);
    assert!(stops == Some(false) && said.contains(advice), "{stops:?}: {said}");
}

fn stopped(mut objects: ObservedObjects) -> ObservedObjects {
    objects.stateful_set.as_mut().unwrap().spec.replicas = Some(0);
    objects
}

fn start(cluster: &PostgresCluster, objects: &ObservedObjects) -> Option<DesiredCluster> {
    let mut observed = observed_at(Timestamp::UNIX_EPOCH, cluster, objects);
    let validation = validate(&observed, &defaults());
    forget_old_templates(&mut observed, &defaults());
    build(&observed, &validation, &OperatorPods::default())
}

fn with_old_agent(spec: &str) -> ValidatedCluster {
    let mut made = accepted(spec);
    (made.choices.agent_image, made.choices.agent_revision) = (OLD_IMAGE.to_owned(), AgentRevision(4));
    made.choices.own_agent_revision = None;
    made
}

/// The objects after an earlier operator has rolled `bad` back.
fn rolled_back(bad: &ValidatedCluster) -> ObservedObjects {
    let given_up = GivenUpTemplate { hash: default_hash(bad), why: "it fails".to_owned(), references: None };
    let memory = TemplateMemory { given_up: Some(given_up), ..running(4).template_memory() };
    ObservedObjects { templates: Some(config_map::templates(bad, memory.to_data())), ..running(4) }
}

#[test]
fn the_stop_waits_while_the_spec_has_another_image_or_a_change_that_was_rolled_back() {
    let in_template = "  podTemplate: {spec: {containers: [{name: postgres, image: 'other:17'}]}}";
    for spec in [OTHER_IMAGE, in_template] {
        assert_stop_waits(with_spec(spec), &running(4), GOOD_IMAGE);
        let accepted = with_spec(&format!("{spec}\n  update: {{acceptCollationChangeOf: 'other:17'}}"));
        assert_eq!(stop(accepted, &running(4)).0, Some(true));
    }
    for spec in [OTHER_IMAGE, MORE_CPU] {
        let objects = rolled_back(&with_old_agent(spec));
        assert_eq!(stop(with_spec(spec), &objects).0, Some(false));
        assert!(describe(&judge(&with_spec(spec), &objects).1, Kind::RollOutHalted).contains("it fails"));
        assert_eq!(stop(with_spec(""), &objects).0, Some(true), "the change is undone");
    }
    let objects = rolled_back(&with_old_agent(MORE_CPU));
    assert_stop_waits(with_spec(MORE_CPU), &objects, Kind::RollOutHalted.as_str());
    assert_eq!(stop(restarted(MORE_CPU), &objects).0, Some(true), "the user wants to try it again");
}

#[test]
fn the_start_does_not_take_a_default_image_that_was_rolled_back() {
    let mut bad = with_old_agent("");
    (bad.image, bad.choices.image) = ("other:17".to_owned(), Some("other:17".to_owned()));
    let objects = rolled_back(&bad);
    assert_eq!(stop(with_spec(""), &objects).0, Some(true));
    assert_eq!(start(&with_spec(""), &stopped(objects)).unwrap().cluster.image, GOOD_IMAGE);
}

#[test]
fn members_check_an_image_that_is_set_during_the_stop_or_the_start() {
    let mut objects = stopped(running(4));
    for (spec, is_checked) in [(OTHER_IMAGE, true), (OTHER_IMAGE, true), ("", false), (OTHER_IMAGE, true)] {
        let members = start(&with_spec(spec), &objects).unwrap().members;
        assert_eq!(
            json!(members.stateful_set).to_string().contains(NEW_IMAGE_VARIABLE),
            is_checked,
            "{spec}"
        );
        (objects.stateful_set, objects.templates) = (Some(members.stateful_set), Some(members.templates));
    }
}

#[test]
fn a_lost_node_keeps_the_stop_from_beginning_and_an_overdue_pod_has_a_way_out() {
    const ADVICE: &str = "kubectl delete pod pg-1 -n shop --force";
    let mut pod = member_pod(1, false);
    pod.spec = Some(parse(json!({"nodeName": "node1"})));
    let mut objects = ObservedObjects { pods: vec![pod], ..running(4) };
    assert_eq!(stop(with_spec(""), &objects).0, Some(true));
    objects
        .nodes
        .insert("node1".to_owned(), NodeLookup::Known(NodeFacts { silent: true, ..NodeFacts::default() }));
    assert_stop_waits(with_spec(""), &objects, ADVICE);

    // The operator may lack the right to read nodes.
    objects.nodes.clear();
    let ending = &mut objects.pods[0].metadata;
    ending.deletion_timestamp = Some(parse(json!("1970-01-01T00:20:00Z")));
    ending.deletion_grace_period_seconds = Some(1800);
    let (stops, said) = stop(with_spec(""), &stopped(objects));
    assert!(stops == Some(true) && said.contains(ADVICE), "{said}");
}

#[test]
fn an_own_image_that_is_known_to_be_old_is_held_and_never_started() {
    let spec = OWN.replace("mine", &format!("'{OLD_IMAGE}'"));
    let mut objects = rolled_out(&with_old_agent(&spec));
    // The operators that made such clusters wrote no note.
    objects.stateful_set.as_mut().unwrap().metadata.annotations = None;
    assert_stop_waits(with_spec(&spec), &objects, AGENT_REVISION);
    assert!(start(&with_spec(&spec), &stopped(objects.clone())).is_none());
    assert_eq!(stop(with_spec(OWN), &objects).0, Some(true), "another image");
    assert!(start(&with_spec(OWN), &stopped(objects)).is_some());
}

#[tokio::test]
async fn a_new_own_image_does_not_end_the_hold_while_the_old_one_runs() {
    let stating = |spec: &str, revision: &str| {
        let mut cluster = with_spec(spec);
        cluster.metadata.annotations = Some([(AGENT_REVISION.to_owned(), revision.to_owned())].into());
        cluster
    };
    let mut objects = rolled_out(&accepted(OWN));
    let set = json!(objects.stateful_set);
    let (calls, requests) = fake_api(move |request| {
        if request.method() == Method::PATCH { (200, set.clone()) } else { failure(404, "NotFound", "") }
    });
    let applier = Applier::new(calls);
    let observed = observed_at(Timestamp::UNIX_EPOCH, &stating(OWN, "4"), &objects);
    let mut outcome = Box::pin(apply(&applier, &observed, None)).await;
    Box::pin(apply_hold(applier.calls(), &observed, &validate(&observed, &defaults()), &mut outcome)).await;
    let requests = requests.lock().unwrap();
    let patch = requests.iter().find(|request| request.method() == Method::PATCH).unwrap().body();
    objects.stateful_set.as_mut().unwrap().metadata.annotations =
        parse(patch["metadata"]["annotations"].clone());

    assert_eq!(judge(&stating(&OWN.replace("mine", "newer"), "6"), &objects).0, Some(false));
    assert_eq!(judge(&stating(OWN, "5"), &objects).0, None, "the first statement was a mistake");
}

#[test]
fn the_stop_waits_for_a_template_that_the_start_would_refuse() {
    let cluster = with_spec("  podTemplate: {spec: {hostNetwork: true}}");
    assert!(start(&cluster, &stopped(running(4))).is_none());
    assert_stop_waits(cluster, &running(4), "hostNetwork");
}

#[test]
fn the_hold_advises_no_downgrade() {
    let (_, said) = stop(with_spec(""), &running(4));
    assert!(said.contains("wait for the phase Stopped") && !said.contains("release"), "{said}");
}

#[test]
fn a_guessed_revision_leaves_the_status_although_the_spec_is_refused() {
    let mut cluster = with_spec(&format!("{OWN}\n  version: 16"));
    cluster.status = Some(parse(json!({"pinned": {"version": 17, "agentImage": "agent", "oldestAgent": 0}})));
    let (stops, status) = judge(&cluster, &rolled_out(&accepted(OWN)));
    assert_eq!((stops, status.pinned.unwrap().oldest_agent), (None, AgentRevision::PREVIOUS));
}

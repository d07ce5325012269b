//! Tests members whose pods are unready, or do not end, because of a side-car.

use api::Phase;
use kubernetes::nodes::{NodeFacts, NodeLookup};
use operator::{
    build::plan::{
        roll_out::{RollOutStep, decide_roll_out, find_broken_pod},
        targets::Targets,
        template::decide_template,
    },
    dereference::{objects::ObservedObjects, template_memory::TemplateMemory},
};
use serde_json::{Value, json};

use crate::common::{MINIMAL, cluster, parse};
use crate::status::{assert_condition, healthy, observe, status_of};

pub(crate) fn running() -> Value {
    json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}})
}

/// All members serve, beside a side-car in this state that is not ready.
pub(crate) fn with_shipper(state: &Value) -> ObservedObjects {
    let mut objects = healthy();
    for pod in &mut objects.pods {
        pod.status = parse(json!({
            "phase": "Running", "conditions": [{"type": "Ready", "status": "False"}],
            "containerStatuses": [{"name": "postgres", "ready": true, "state": running()}, {"name": "shipper", "state": state}],
        }));
    }
    objects
}

#[test]
fn the_cluster_stays_ready_and_names_the_side_car() {
    let status = status_of(&cluster(MINIMAL), &with_shipper(&running()));
    assert_eq!(status.phase, Some(Phase::Degraded));
    assert_condition(&status, "Ready", "True", "Writable");
    let message = assert_condition(&status, "Degraded", "True", "SideCarNotReady");
    assert!(message.contains("pg-0, pg-1, pg-2: the side-car shipper is not ready"), "{message}");
}

#[test]
fn the_last_report_of_a_silent_node_does_not_make_a_member_ready() {
    let mut objects = with_shipper(&running());
    objects.pods[0].spec = parse(json!({"nodeName": "n1", "containers": []}));
    objects.nodes.insert("n1".into(), NodeLookup::Known(NodeFacts { silent: true, ..NodeFacts::default() }));
    assert!(!observe(&cluster(MINIMAL), &objects).facts.leadership.accepts_writes());
}

#[test]
fn a_correction_rolls_out_in_order_even_if_the_side_car_crashes() {
    for state in [running(), json!({"waiting": {"reason": "CrashLoopBackOff"}})] {
        let facts = observe(&cluster(MINIMAL), &with_shipper(&state)).facts;
        let targets = Targets::of_default_pool("corrected", None);
        assert_eq!(find_broken_pod(&facts, &targets), None, "that would delete the leader's pod first");
        assert_eq!(
            decide_roll_out(&facts, &targets),
            RollOutStep::Replace { pod: "pg-2".into(), delete: None }
        );
    }
}

#[test]
fn a_new_template_waits_for_its_side_car_and_goes_back_without_it() {
    let mut facts = observe(&cluster(MINIMAL), &with_shipper(&running())).facts;
    facts.good_hash = Some("h".into());
    facts.members.get_mut("pg-2").unwrap().hash = Some("new".into());
    let step = |hash| decide_roll_out(&facts, &Targets::of_default_pool(hash, None));
    assert_eq!(step("new"), RollOutStep::Wait("pg-2: the side-car shipper is not ready".into()));
    assert_eq!(step("h"), RollOutStep::Replace { pod: "pg-2".into(), delete: None });

    let template = |hash| parse(json!({"metadata": {"annotations": {"matriarch.dev/template-hash": hash}}}));
    let memory = TemplateMemory { last_good: Some(template("h")), given_up: None };
    let halted = decide_template(&facts, &facts.default_pool(), template("new"), &memory).halted;
    assert_eq!(halted.as_deref(), Some("pg-2: the side-car shipper is not ready within 5 minutes"));
}

#[test]
fn a_pod_that_does_not_end_is_reported_with_the_container_that_runs() {
    let mut objects = healthy();
    let pod = &mut objects.pods[2];
    pod.metadata.deletion_timestamp = parse(json!("2026-01-01T00:15:00Z"));
    pod.metadata.deletion_grace_period_seconds = Some(600);
    pod.status = parse(json!({"containerStatuses": [
        {"name": "postgres", "state": {"terminated": {"exitCode": 0}}}, {"name": "shipper", "state": running()}]}));
    let message =
        assert_condition(&status_of(&cluster(MINIMAL), &objects), "Degraded", "True", "MembersMissing");
    assert!(message.contains("pg-2 (its end waits for the container shipper,"), "{message}");
}

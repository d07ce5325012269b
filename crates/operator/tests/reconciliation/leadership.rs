//! Pins the plan, the phase and `Ready` for each state of the record and of the write Service.

use std::fmt::Write as _;

use kubernetes::record::RecordRead;
use operator::build::plan::{RequestedSteps, make_plan, targets::Targets};
use operator::dereference::objects::ObservedObjects;
use operator::status::{StatusInputs, compute_status};
use serde_json::{Value, json};

use crate::common::{led_by_pg_0, record, uninitialised_record, with_spec};
use crate::status::{healthy, observe, write_route};

fn changed(field: &str, value: Value) -> RecordRead {
    let mut content = led_by_pg_0(3, &json!(healthy().known_record().unwrap().electorates));
    content[field] = value;
    record(&content)
}

#[test]
fn plan_phase_and_ready() {
    let mut table = String::new();
    for (name, record, routed_epoch) in [
        ("missing, routed", RecordRead::Missing, Some(3)),
        ("missing", RecordRead::Missing, None),
        ("uninitialised", uninitialised_record(), None),
        ("no leader", changed("leader", Value::Null), None),
        ("led", healthy().record, None),
        ("led, old route", healthy().record, Some(2)),
        ("led, routed", healthy().record, Some(3)),
        ("switchover", changed("handover", json!({"to": "pg-1"})), Some(3)),
    ] {
        let slices = routed_epoch.map_or_default(|epoch| write_route(epoch, "uid-0"));
        let objects = ObservedObjects { record, slices, ..healthy() };
        for (change, instances) in [("none", 3), ("template", 3), ("restart", 3), ("fewer", 2), ("stop", 0)] {
            let mut observed = observe(&with_spec(&format!("  instances: {instances}")), &objects);
            observed.facts.replicas = Some(3);
            for member in observed.facts.members.values_mut() {
                member.hash = Some(if change == "template" { "old" } else { "new" }.to_owned());
                member.pending_restart = Some(change == "restart");
            }
            let targets = Targets::of_default_pool("new", None);
            let plan = make_plan(&observed.facts, &targets, &RequestedSteps::default());
            let progress = plan.progress.clone();
            let status = compute_status(&StatusInputs { progress, ..StatusInputs::of_observed(&observed) });
            let ready = status.conditions.iter().find(|it| it.type_ == "Ready").unwrap();
            let steps = (
                plan.replicas,
                plan.instructions.handover_away,
                plan.instructions.restart,
                plan.delete,
                plan.progress,
            );
            writeln!(
                table,
                "{name}; {change}: {:?}, {} {}, {steps:?}",
                status.phase.unwrap(),
                ready.status,
                ready.reason
            )
            .unwrap();
        }
    }
    insta::assert_snapshot!(table);
}

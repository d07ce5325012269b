//! Tests what waits for a logical slot, and what the status says about slots.

use super::*;

fn report(it: &mut Fixture, slots: &Value) {
    it.cluster.spec.logical_replication.enabled = true;
    it.cluster.status = parse(json!({"epoch": 3, "logicalSlots": slots}));
}

fn feed_on(members: &[&str]) -> Value {
    json!([{"name": "feed", "readyMembers": members}])
}

fn condition(it: &Fixture, type_: &str) -> String {
    let found = it.cluster.status.iter().flat_map(|it| &it.operator.conditions).find(|it| it.type_ == type_);
    found.map_or("absent".to_owned(), |it| format!("{} {}: {}", it.status, it.reason, it.message))
}

#[test]
fn a_switchover_waits_only_for_a_slot_that_its_successor_could_have() {
    for (slots, reason, protected) in [
        (feed_on(&["pg-1", "pg-2"]), Reason::InProgress, "True"),
        (feed_on(&["pg-1"]), Reason::InProgress, "False SlotNotReady: pg-2 lacks the logical slot feed"),
        (feed_on(&["pg-2"]), Reason::SlotNotReady, "False SlotNotReady: pg-1"),
        (json!([{"name": "feed", "nearLimit": true}]), Reason::SlotNotReady, "False SlotNearLimit"),
        (json!([{"name": "feed", "lost": "Blocked"}]), Reason::InProgress, "False LogicalSlotLost"),
        (json!([{"name": "feed", "endsWithLeader": true}]), Reason::InProgress, "False VersionTooOld"),
        (json!([]), Reason::InProgress, "True"),
        (Value::Null, Reason::InProgress, "Unknown"),
    ] {
        let mut it = Fixture::asking::<Switchover>(TO_PG_1);
        report(&mut it, &slots);
        let settings = it.expect(reason, "pg-1").settings;
        assert!(settings.logical_replication && settings.switchover.is_some());
        let found = condition(&it, "LogicalSlotsProtected");
        assert!(found.starts_with(protected), "{slots}: {found}");
    }
}

#[test]
fn a_roll_out_names_the_slot_when_it_reaches_the_leader() {
    let mut it = Fixture::asking::<Restart>("now");
    report(&mut it, &feed_on(&[]));
    let template = it.expect(Reason::InProgress, "pg-2").stateful_set.spec.template;
    for pod in &mut it.objects.pods[1..] {
        pod.metadata.annotations.clone_from(&template.metadata.as_ref().unwrap().annotations);
    }
    report(&mut it, &feed_on(&[]));
    it.expect(Reason::SlotNotReady, "pg-2 lacks the logical slot feed");
    report(&mut it, &feed_on(&["pg-2"]));
    it.expect(Reason::InProgress, "pg-0");
}

#[test]
fn scaling_down_and_stopping_name_the_slot() {
    for instances in [1, 0] {
        let mut it = Fixture::asking::<Switchover>("?");
        it.lead(2, 3);
        it.cluster.spec.instances = instances;
        report(&mut it, &feed_on(&["pg-1"]));
        it.expect(Reason::Unreadable, "");
        let found = condition(&it, "Progressing");
        assert!(found.contains("pg-0 lacks the logical slot feed"), "{found}");
    }
}

#[test]
fn a_logical_slot_prevents_switching_off_and_a_blocker_does_not() {
    for (lost, remains) in [(None, true), (Some("Invalidated"), true), (Some("Blocked"), false)] {
        let mut it = Fixture::asking::<Switchover>("?");
        report(&mut it, &json!([{"name": "feed", "lost": lost}]));
        it.cluster.spec.logical_replication.enabled = false;
        it.cluster.spec.durability.mode = api::DurabilityMode::Async;
        it.objects.stateful_set = None;
        let settings = it.expect(Reason::Unreadable, "").settings;
        let found = condition(&it, "SpecValid");
        assert_eq!(found.starts_with("False SlotsRemain") && found.contains("feed"), remains, "{found}");
        assert_eq!(settings.durability.mode == api::DurabilityMode::Quorum, remains);
        assert_eq!(settings.logical_replication, remains);
    }
}

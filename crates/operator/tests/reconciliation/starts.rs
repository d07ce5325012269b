//! Tests that an ordinary start or roll-out gets no advice for a fault, and that a fault during one does.

use api::{OperatorStatus, Phase, PostgresCluster};
use k8s_openapi::api::core::v1::Pod;
use kubernetes::nodes::{NodeFacts, NodeLookup};
use operator::{
    build::plan::actions::Progress,
    dereference::{ObservedCluster, objects::ObservedObjects, proxy::ObservedProxy},
    status::{StatusInputs, compute_status},
    validate::{image_update::ImageReport, release::PostgresRelease},
};
use serde_json::{Value, json};

use crate::{
    common::{led_by_pg_0, member_pod, nothing, observed_at, parse, record, uninitialised_record, with_spec},
    durability::without_standbys,
    obstacles::waiting_container,
    placement::in_zones,
    side_cars::{running, with_shipper},
    status::{assert_condition, healthy, write_route},
    warnings::{BACKUP, warning_events},
};

const FORCE: &str = "promote pg-1 --allow-data-loss";

/// The pods of the fixtures were created at minute 0.
fn at(minute: u8, cluster: &PostgresCluster, objects: &ObservedObjects) -> ObservedCluster {
    observed_at(format!("2026-01-01T00:{minute:02}:00Z").parse().unwrap(), cluster, objects)
}

fn status_at(minute: u8, cluster: &PostgresCluster, objects: &ObservedObjects) -> OperatorStatus {
    compute_status(&StatusInputs::of_observed(&at(minute, cluster, objects)))
}

fn rolling(observed: &ObservedCluster) -> StatusInputs<'_> {
    StatusInputs { progress: Progress::Rolling("pg-0".to_owned()), ..StatusInputs::of_observed(observed) }
}

/// A cluster with the conditions and the phase of `last`, and these fields from the agents.
fn after(last: &OperatorStatus, spec: &str, mut of_agents: Value) -> PostgresCluster {
    of_agents["conditions"] = json!(last.conditions);
    of_agents["phase"] = json!(last.phase);
    PostgresCluster { status: parse(of_agents), ..with_spec(&format!("{BACKUP}{spec}")) }
}

/// The leader of the record has no pod, and nothing is routed.
fn without_pods() -> ObservedObjects {
    ObservedObjects { pods: Vec::new(), slices: [].into(), ..healthy() }
}

/// After a stop, `pg-0` is not up yet, and `pg-1` waits for it.
fn with_late_leader() -> (PostgresCluster, ObservedObjects) {
    let stopped = status_at(0, &with_spec(&format!("{BACKUP}  instances: 0")), &without_pods());
    let begun = status_at(0, &after(&stopped, "", json!({"epoch": 3})), &without_pods());
    let members = json!([
        {"name": "pg-0", "problem": "pg-1 does not hear its agent", "problemCode": "NotHeard"},
        {"name": "pg-1", "problem": FORCE, "problemCode": "ElectionWaits"},
    ]);
    let mut pods: Vec<Pod> = (0..3).map(|ordinal| member_pod(ordinal, false)).collect();
    pods[0].metadata.uid = Some("new".to_owned());
    (after(&begun, "", json!({"epoch": 3, "members": members})), ObservedObjects { pods, ..without_pods() })
}

#[tokio::test(start_paused = true)]
async fn a_start_after_a_stop_sends_no_warning_and_advises_no_forced_promotion() {
    let (cluster, objects) = with_late_leader();
    let status = status_at(1, &cluster, &objects);
    assert_condition(&status, "Ready", "False", "NoMaster");
    assert_condition(&status, "Degraded", "True", "MembersMissing");
    assert_condition(&status, "Reconciling", "True", "NoMaster");
    assert_eq!(status.phase, Some(Phase::Updating));
    assert!(status.conditions.iter().all(|it| !it.message.contains(FORCE)), "{:?}", status.conditions);
    assert!(Box::pin(warning_events(&at(1, &cluster, &objects))).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_start_that_is_stuck_or_meets_a_fault_gets_the_advice() {
    let (cluster, mut objects) = with_late_leader();
    assert_eq!(Box::pin(warning_events(&at(6, &cluster, &objects))).await, [FORCE]);
    let crashing = json!([waiting_container("CrashLoopBackOff", "")]);
    objects.pods[0].status.as_mut().unwrap().container_statuses = parse(crashing);
    assert_eq!(assert_condition(&status_at(1, &cluster, &objects), "Ready", "False", "NoMaster"), FORCE);
}

#[test]
fn a_long_recovery_is_no_stuck_start() {
    let (cluster, objects) = with_late_leader();
    let members = json!([{"name": "pg-0", "recovering": true}]);
    let cluster =
        after(&cluster.status.as_ref().unwrap().operator, "", json!({"epoch": 3, "members": members}));
    assert_eq!(status_at(30, &cluster, &objects).phase, Some(Phase::Updating));

    let mut objects = objects;
    let unscheduled = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    objects.pods[1].status = parse(json!({"phase": "Pending", "conditions": [unscheduled]}));
    assert_eq!(status_at(1, &cluster, &objects).phase, Some(Phase::Updating));
    assert_eq!(status_at(30, &cluster, &objects).phase, Some(Phase::FailingOver), "pg-1 has no node");
}

#[tokio::test(start_paused = true)]
async fn a_start_that_has_become_a_fault_warns_only_once() {
    let (cluster, objects) = with_late_leader();
    let of_agents = json!({"epoch": 3, "members": cluster.reported_members()});
    let cluster = after(&status_at(6, &cluster, &objects), "", of_agents);
    assert_eq!(assert_condition(&status_at(7, &cluster, &objects), "Ready", "False", "NoMaster"), FORCE);
    assert!(Box::pin(warning_events(&at(7, &cluster, &objects))).await.is_empty());
}

#[test]
fn an_unrelated_condition_gives_a_start_no_more_time() {
    let (mut cluster, objects) = with_late_leader();
    let conditions = &mut cluster.status.as_mut().unwrap().operator.conditions;
    let unrelated = conditions.iter_mut().find(|it| it.type_ == "SpecValid").unwrap();
    unrelated.last_transition_time = parse(json!("2026-01-01T00:05:00Z"));
    assert_eq!(assert_condition(&status_at(6, &cluster, &objects), "Ready", "False", "NoMaster"), FORCE);
}

#[test]
fn a_silent_node_ends_a_start() {
    let (cluster, mut objects) = with_late_leader();
    objects.pods[0].spec = parse(json!({"nodeName": "node1", "containers": []}));
    let silent = NodeFacts { silent: true, ..NodeFacts::default() };
    objects.nodes.insert("node1".to_owned(), NodeLookup::Known(silent));
    assert_eq!(assert_condition(&status_at(1, &cluster, &objects), "Ready", "False", "NoMaster"), FORCE);
}

fn single_member() -> ObservedObjects {
    let leader = json!({"name": "pg-0", "incarnation": "0000000000000000"});
    let record = record(&led_by_pg_0(3, &json!([{"members": [], "acks": 0, "leader": leader}])));
    ObservedObjects { record, pods: vec![member_pod(0, true)], slices: write_route(3, "uid-0"), ..nothing() }
}

#[test]
fn the_first_primary_starts_until_it_is_routed() {
    let new = ObservedObjects { record: uninitialised_record(), ..nothing() };
    let cluster = after(&status_at(0, &with_spec(""), &new), "  instances: 1", json!({}));
    let unrouted = ObservedObjects { slices: [].into(), ..single_member() };
    let status = status_at(1, &cluster, &unrouted);
    assert_condition(&status, "Ready", "False", "RoutePending");
    assert_eq!(status.phase, Some(Phase::Initialising));
}

/// In a larger cluster, a roll-out deletes the leader's pod only after a switchover.
#[test]
fn a_roll_out_explains_only_the_absence_of_a_single_member() {
    for (spec, objects, is_rolling, is_start) in [
        ("  instances: 1", &single_member(), true, true),
        ("  instances: 1", &single_member(), false, false),
        ("", &healthy(), true, false),
    ] {
        let observed = at(10, &with_spec(spec), objects);
        let inputs = if is_rolling { rolling(&observed) } else { StatusInputs::of_observed(&observed) };
        let cluster = after(&compute_status(&inputs), spec, json!({"epoch": 3}));
        let gone = ObservedObjects { record: objects.record.clone(), ..without_pods() };
        let status = status_at(10, &cluster, &gone);
        assert_condition(&status, "Ready", "False", "NoMaster");
        assert_eq!(status.phase == Some(Phase::Updating), is_start, "{spec} {is_rolling}");
    }
}

#[test]
fn a_roll_out_does_not_explain_the_failure_of_a_leader_that_it_leaves_alone() {
    let with_pool = "  instances: 1\n  pools: [{name: bi, role: reporting, instances: 1}]";
    for (spec, pods) in [("  instances: 1", vec![member_pod(0, false)]), (with_pool, Vec::new())] {
        let observed = at(10, &with_spec(spec), &single_member());
        let cluster = after(&compute_status(&rolling(&observed)), spec, json!({"epoch": 3}));
        let status = status_at(10, &cluster, &ObservedObjects { pods, ..single_member() });
        assert_ne!(status.phase, Some(Phase::Updating), "{spec}");
    }
}

#[test]
fn a_new_cluster_is_told_to_commit_alone_only_if_a_standby_finds_no_node() {
    let waits = json!({"name": "pg-0", "problem": "set whenShort to continue", "problemCode": "NotReady"});
    let cluster = PostgresCluster { status: parse(json!({"members": [waits]})), ..with_spec("") };
    let mut objects = without_standbys(false);
    let status = status_at(1, &cluster, &objects);
    assert!(status.conditions.iter().all(|it| !it.message.contains("whenShort")), "{:?}", status.conditions);

    let unscheduled = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    objects.pods[1].status = parse(json!({"phase": "Pending", "conditions": [unscheduled]}));
    let message = assert_condition(&status_at(1, &cluster, &objects), "Ready", "False", "Initialising");
    assert!(message.contains("whenShort to continue"), "{message}");
}

#[test]
fn the_side_car_of_a_new_pod_gets_time_unless_it_crashes() {
    let crashing = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    for (minute, state, advises) in [(1, running(), false), (6, running(), true), (1, crashing, true)] {
        let status = status_at(minute, &with_spec(""), &with_shipper(&state));
        let message = assert_condition(&status, "Degraded", "True", "SideCarNotReady");
        assert_eq!(message.contains("correct spec.podTemplate"), advises, "{message}");
    }
}

#[test]
fn a_proxy_gets_time_to_reach_a_leader_that_has_only_just_become_ready() {
    let proxy = ObservedProxy { pods: vec![member_pod(9, false)], ..ObservedProxy::default() };
    let mut objects = ObservedObjects { proxy: Some(proxy), ..healthy() };
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:10:00Z"});
    objects.pods[0].status = parse(json!({"phase": "Running", "conditions": [ready]}));
    for (minute, advises) in [(10, false), (11, true)] {
        let status = status_at(minute, &with_spec("  proxy: {}"), &objects);
        let found = status.conditions.iter().find(|it| it.type_ == "ProxyReady").unwrap();
        assert_eq!(found.message.contains("NetworkPolicies"), advises, "{}", found.message);
    }
}

#[test]
fn nobody_is_told_to_bring_back_a_standby_that_is_new_or_being_replaced() {
    let objects = in_zones(&["a", "a", "b"], &[1], 1);
    let (new, old) = (at(1, &with_spec(""), &objects), at(10, &with_spec(""), &objects));
    for (inputs, advises) in [
        (StatusInputs::of_observed(&new), false),
        (rolling(&old), false),
        (StatusInputs::of_observed(&old), true),
    ] {
        let message =
            assert_condition(&compute_status(&inputs), "SurvivesZoneLoss", "False", "WithinOneZone");
        assert_eq!(message.contains("bring back"), advises, "{message}");
    }
}

#[test]
fn a_standby_gets_time_to_copy_a_slot_whose_consumer_runs() {
    let spec = "  logicalReplication: {enabled: true}";
    for (minute, active, advises) in [(1, true, false), (6, true, true), (1, false, true)] {
        let slots = json!([{"name": "feed", "active": active, "readyMembers": ["pg-1"]}]);
        let of_agents = json!({"epoch": 3, "logicalSlots": slots});
        let first = PostgresCluster { status: parse(of_agents.clone()), ..with_spec(spec) };
        let cluster = after(&status_at(0, &first, &healthy()), spec, of_agents);
        let status = status_at(minute, &cluster, &healthy());
        let message = assert_condition(&status, "LogicalSlotsProtected", "False", "SlotNotReady");
        assert_eq!(message.contains("drop the slot"), advises, "{message}");
    }
}

#[test]
fn nobody_is_told_to_write_the_image_that_is_rolling_out() {
    let members = json!([{"name": "pg-0", "version": "17.9"}]);
    let cluster =
        PostgresCluster { status: parse(json!({"members": members})), ..with_spec("  image: mine:17.12") };
    let image = ImageReport {
        default: Some("postgres:17.12".to_owned()),
        newest: PostgresRelease::parse("17.12"),
        postponed: None,
    };
    let observed = at(10, &cluster, &healthy());
    let status = compute_status(&StatusInputs { image: image.clone(), ..rolling(&observed) });
    let message = assert_condition(&status, "ImageOutdated", "True", "OldMinorVersion");
    assert!(message.ends_with("the operator is replacing them"), "{message}");

    // The status still has the version of the last pod that was replaced.
    let observed = at(1, &cluster, &ObservedObjects { pods: vec![member_pod(0, false)], ..healthy() });
    let status = compute_status(&StatusInputs { image, ..StatusInputs::of_observed(&observed) });
    assert_condition(&status, "ImageOutdated", "Unknown", "Unknown");
}

#[test]
fn nobody_is_told_to_bring_back_the_members_of_a_cluster_that_stops() {
    let last = ObservedObjects { pods: vec![member_pod(1, false)], ..without_pods() };
    for (spec, advises) in [("  instances: 0", false), ("", true)] {
        let message = assert_condition(&status_at(10, &with_spec(spec), &last), "Ready", "False", "NoMaster");
        assert_eq!(message.contains("bring the missing ones back"), advises, "{message}");
    }
}

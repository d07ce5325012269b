//! Tests where members are placed, and what the status says about their nodes and zones.

use kubernetes::nodes::{NodeFacts, NodeLookup, ZONE};
use operator::{
    build::{config_map, plan::actions::MemberInstructions},
    dereference::{ObservedCluster, needs_settings, objects::ObservedObjects, proxy::ObservedProxy},
    status::{StatusInputs, compute_status},
};
use serde_json::json;

use crate::common::{
    accepted, default_template, led_by_pg_0, member_pod, nothing, observed_at, parse, pod_names, record,
    rolled_out, with_spec,
};

/// One member on each of these nodes.
fn on_nodes(nodes: &[&str]) -> ObservedObjects {
    let pods = nodes.iter().zip(0..).map(|(node, ordinal)| {
        let mut pod = member_pod(ordinal, true);
        pod.spec = parse(json!({"containers": [], "nodeName": node}));
        pod
    });
    ObservedObjects { pods: pods.collect(), ..nothing() }
}

fn observe(spec: &str, objects: &ObservedObjects) -> ObservedCluster {
    observed_at("2026-01-01T00:10:00Z".parse().unwrap(), &with_spec(spec), objects)
}

fn describe(type_: &str, spec: &str, objects: &ObservedObjects) -> String {
    let status = compute_status(&StatusInputs::of_observed(&observe(spec, objects)));
    let found = status.conditions.into_iter().find(|it| it.type_ == type_);
    found.map_or("absent".to_owned(), |it| format!("{} {}: {}", it.status, it.reason, it.message))
}

#[test]
fn members_prefer_different_nodes_unless_the_user_has_an_anti_affinity() {
    for (spec, has_default) in [
        ("  scheduling: {affinity: {nodeAffinity: {}}}", true),
        ("  scheduling: {affinity: {podAntiAffinity: {}}}", false),
        ("  podTemplate: {spec: {affinity: {podAntiAffinity: {}}}}", false),
    ] {
        let rules =
            default_template(&accepted(spec)).spec.unwrap().affinity.unwrap().pod_anti_affinity.unwrap();
        assert_eq!(
            rules.preferred_during_scheduling_ignored_during_execution.is_some(),
            has_default,
            "{spec}"
        );
    }
}

#[test]
fn a_shared_node_is_reported() {
    let cases: [(&[&str], &[&str], &str); 4] = [
        (&["a", "b", "c"], &["a", "a", "b"], "absent"),
        (&["a"], &["a"], "absent"),
        (&["a", "b", "a"], &[], "True MembersTogether: pg-0, pg-2 share the node a,"),
        (&["a", "b", "c"], &["b", "b"], "True ProxiesTogether: all proxies are on the node b,"),
    ];
    for (members, proxies, start) in cases {
        let proxy = Some(ObservedProxy { pods: on_nodes(proxies).pods, ..ObservedProxy::default() });
        let found = describe("NodeShared", "", &ObservedObjects { proxy, ..on_nodes(members) });
        assert!(found.starts_with(start), "{start}: {found}");
    }
}

const ACROSS: &str = "  durability: {acrossZones: true}";

/// `pg-0` leads. Each zone has one node of its name, and the node `?` has no zone.
pub(crate) fn in_zones(zones: &[&str], standbys: &[u8], acks: u32) -> ObservedObjects {
    let member =
        |ordinal: &u8| json!({"name": format!("pg-{ordinal}"), "incarnation": format!("{ordinal:016x}")});
    let standbys: Vec<_> = standbys.iter().map(member).collect();
    let node = |name: &str| {
        let zone = (name != "?").then(|| name.to_owned());
        (name.to_owned(), NodeLookup::Known(NodeFacts { zone, ..NodeFacts::default() }))
    };
    ObservedObjects {
        record: record(&led_by_pg_0(3, &json!([{"members": standbys, "acks": acks, "leader": member(&0)}]))),
        nodes: zones.iter().copied().map(node).collect(),
        ..on_nodes(zones)
    }
}

#[test]
fn a_shared_node_says_whether_its_loss_would_stop_writes_or_lose_commits() {
    let (block, go_on) = ("  durability: {whenShort: block}", "  durability: {whenShort: continue}");
    for (spec, nodes, standbys, acks, words) in [
        (block, &["a", "a", "a"][..], &[1, 2][..], 1, "would lose commits unless"),
        (block, &["a", "a", "b"][..], &[1, 2][..], 1, "would lose commits unless"),
        (block, &["a", "a", "b"][..], &[1, 2][..], 2, "lose no commit, but would stop writes"),
        (block, &["a", "b", "b"][..], &[1, 2][..], 1, "lose no commit, but would stop writes"),
        (block, &["a", "b", "b", "c"][..], &[1, 2, 3][..], 1, "neither"),
        (go_on, &["a", "a", "b"][..], &[1, 2][..], 2, "neither"),
    ] {
        let found = describe("NodeShared", spec, &in_zones(nodes, standbys, acks));
        assert!(found.contains(words), "{spec} {nodes:?} {acks}: {found}");
    }
}

/// Otherwise a roll-out would delete a standby that commits still wait for.
#[test]
fn acknowledgements_that_were_raised_for_nodes_need_not_be_preserved() {
    assert_eq!(observe("", &in_zones(&["a", "a", "b"], &[1, 2], 2)).facts.acks, 1);
}

#[test]
fn the_record_decides_whether_a_zone_may_be_lost() {
    for (spec, zones, standbys, acks, status, words) in [
        ("", &["a", "b", "c"][..], &[1, 2][..], 1, "True", "zone a"),
        ("", &["a", "a", "b"][..], &[1, 2][..], 2, "True", "zone a"),
        ("", &["a", "a", "b", "c"][..], &[1, 2, 3][..], 1, "False", "acrossZones: true"),
        (ACROSS, &["a", "a", "b"][..], &[1, 2][..], 1, "False", "has not applied"),
        (ACROSS, &["a", "a", "b"][..], &[1][..], 1, "False", "bring back"),
        (ACROSS, &["a", "a", "?"][..], &[1, 2][..], 1, "Unknown", "pg-2 is unknown, so"),
        (ACROSS, &["a", "a", "a"][..], &[1, 2][..], 1, "absent", ""),
        ("", &["?", "?", "?"][..], &[1, 2][..], 1, "absent", ""),
    ] {
        let found = describe("SurvivesZoneLoss", spec, &in_zones(zones, standbys, acks));
        assert!(found.starts_with(status) && found.contains(words), "{status} {words}: {found}");
    }
}

#[test]
fn the_operator_plans_without_the_acknowledgements_that_zones_add() {
    assert_eq!(observe(ACROSS, &in_zones(&["a", "a", "b"], &[1, 2], 2)).facts.acks, 1);
}

#[test]
fn a_zone_comes_from_the_node_then_from_the_pod_then_from_the_last_settings() {
    let cluster = accepted(ACROSS);
    let zones = pod_names(5).into_iter().map(|pod| (pod, "last".to_owned())).collect();
    let instructions = MemberInstructions { members: pod_names(5), zones, ..MemberInstructions::default() };
    let settings = config_map::member_settings(&cluster, &instructions, &[]);
    assert!(settings.durability.across_zones);
    let mut objects = in_zones(&["a", "unread", "unread", "?"], &[1, 2], 1);
    objects.settings = Some(config_map::settings(&cluster, &settings).unwrap());
    objects.nodes.insert("unread".to_owned(), NodeLookup::Unknown);
    for pod in &mut objects.pods[..2] {
        pod.metadata.labels = parse(json!({ZONE: "label"}));
    }
    let expected = json!({"pg-0": "a", "pg-1": "label", "pg-2": "last", "pg-4": "last"});
    assert_eq!(json!(observe(ACROSS, &objects).facts.zones), expected);
}

#[test]
fn the_last_settings_are_read_for_their_zones() {
    let templates = rolled_out(&accepted("")).templates;
    assert!(!needs_settings(&with_spec(""), templates.as_ref()));
    assert!(needs_settings(&with_spec(ACROSS), templates.as_ref()));
}

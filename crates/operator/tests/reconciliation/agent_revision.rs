//! Tests which agent the members get, and when a cluster is held because its agent is too old.

use api::{
    AgentRevision, OperatorStatus, PostgresCluster,
    health::Kind,
    names::labels::{AGENT_REVISION, RESTARTED_AT},
};
use jiff::Timestamp;
use operator::{
    build::{build, config_map, network_policy::OperatorPods, stateful_set},
    dereference::objects::ObservedObjects,
    status::{StatusInputs, compute_status},
    validate::{cluster::ValidatedCluster, hold::forget_old_templates, validate},
};
use serde_json::json;

use crate::common::{
    accepted, default_template, defaults, member_pod, observed_at, parse, plain_settings, rolled_out,
    with_spec,
};

mod held;
mod proxies;
mod way_out;

const OLD_IMAGE: &str = "registry.test/matriarch:0";
const OWN: &str = "  podTemplate: {spec: {initContainers: [{name: install-agent, image: mine}]}}";

fn running(revision: u32) -> ObservedObjects {
    let mut made = accepted("");
    (made.choices.agent_image, made.choices.agent_revision) = (OLD_IMAGE.to_owned(), AgentRevision(revision));
    rolled_out(&made)
}

fn reconcile(cluster: &PostgresCluster, objects: &ObservedObjects) -> (ValidatedCluster, OperatorStatus) {
    let observed = observed_at(Timestamp::UNIX_EPOCH, cluster, objects);
    let valid = validate(&observed, &defaults()).cluster.unwrap();
    let inputs =
        StatusInputs { choices: Some(valid.choices.clone()), ..StatusInputs::of_observed(&observed) };
    (valid, compute_status(&inputs))
}

/// The objects after the operator has begun to roll out `cluster`. Some members still run as in `before`.
fn rolling(cluster: &ValidatedCluster, before: &ObservedObjects) -> ObservedObjects {
    ObservedObjects {
        stateful_set: Some(stateful_set::build(
            cluster,
            &cluster.default_pool(),
            3,
            default_template(cluster),
        )),
        templates: Some(config_map::templates(cluster, before.template_memory().to_data())),
        ..before.clone()
    }
}

fn restarted(spec: &str) -> PostgresCluster {
    let mut cluster = with_spec(spec);
    cluster.metadata.annotations = Some([(RESTARTED_AT.to_owned(), "now".to_owned())].into());
    cluster
}

fn describe(status: &OperatorStatus, type_: Kind) -> String {
    let found = status.conditions.iter().find(|condition| condition.type_ == type_);
    found.map_or_default(|it| format!("{} {}: {}", it.status, it.reason, it.message))
}

#[test]
fn members_learn_of_a_new_revision_only_when_no_older_agent_can_come_back() {
    let oldest = |cluster: &ValidatedCluster| plain_settings(cluster).oldest_agent;
    let (kept, status) = reconcile(&with_spec(""), &running(5));
    assert_eq!((oldest(&kept), kept.choices.agent_image.as_str()), (AgentRevision(5), OLD_IMAGE));
    assert_eq!(status.pinned.as_ref().unwrap().oldest_agent, AgentRevision(5));
    assert!(describe(&status, Kind::AgentOutdated).starts_with("True OlderRevision"));
    assert!(describe(&status, Kind::SpecValid).starts_with("True"));

    let cluster = restarted("");
    let (begun, _) = reconcile(&cluster, &running(5));
    let under_way = rolling(&begun, &running(5));
    assert_eq!(oldest(&begun), AgentRevision(5));
    assert_eq!(oldest(&reconcile(&cluster, &under_way).0), AgentRevision(5));
    assert_eq!(oldest(&reconcile(&cluster, &rolled_out(&begun)).0), AgentRevision::CURRENT);
    assert_eq!(oldest(&accepted("")), AgentRevision::CURRENT, "a new cluster");

    let forgotten = ObservedObjects { templates: None, pods: vec![member_pod(0, true)], ..under_way };
    assert_eq!(oldest(&reconcile(&cluster, &forgotten).0), AgentRevision(5), "a pod of another template");
}

#[test]
fn an_unknown_revision_never_counts_as_an_old_one() {
    let oldest = |spec: &str, objects: &ObservedObjects| {
        reconcile(&with_spec(spec), objects).0.choices.oldest_agent().0
    };
    // 0.2.0 has stored 0 for a revision that it did not know.
    let mut own = accepted(OWN);
    (own.choices.agent_revision, own.choices.former_agent_revision) =
        (AgentRevision(5), Some(AgentRevision(0)));
    let settings = Some(config_map::settings(&own, &plain_settings(&own)).unwrap());
    let own = ObservedObjects { settings, ..rolled_out(&own) };
    assert_eq!(oldest(OWN, &own), 5, "an image of the user");
    assert_eq!(oldest(OWN, &ObservedObjects { templates: None, ..own }), 5, "and lost choices");
    let mut once_older = accepted(OWN);
    let stored = &mut once_older.choices;
    (stored.agent_revision, stored.former_agent_revision) = (AgentRevision(4), Some(AgentRevision(0)));
    stored.own_agent_revision = None;
    let mut once_older = rolled_out(&once_older);
    once_older.stateful_set.as_mut().unwrap().metadata.annotations = None;
    assert_eq!(
        oldest(&OWN.replace("mine", "newer"), &once_older),
        5,
        "an image that changes with the operator"
    );
    let mut guessed = reconcile(&with_spec(""), &running(5)).0;
    guessed.choices.agent_revision = AgentRevision(0);
    assert_eq!(oldest("", &rolling(&guessed, &running(5))), 5, "ConfigMaps that were lost under 0.2.0");

    // A copy from Velero or a snapshot of etcd may have any part of the objects.
    let mut lost = ObservedObjects { templates: None, ..running(6) };
    assert_eq!(oldest("", &lost), 6, "lost ConfigMaps");
    lost.stateful_set.as_mut().unwrap().metadata.annotations = None;
    assert_eq!(oldest("", &lost), 5, "and a StatefulSet of 0.2.0");
    let mut adopted = ObservedObjects { stateful_set: None, claims: vec![parse(json!({}))], ..lost };
    assert_eq!(oldest("", &adopted), 6, "only volumes");
    adopted.pods.push(member_pod(0, true));
    assert_eq!(oldest("", &adopted), 5, "and a pod");
}

#[test]
fn a_user_states_the_revision_of_an_image_and_can_remove_the_image_again() {
    let mut cluster = with_spec(OWN);
    let objects = rolled_out(&accepted(OWN));
    assert!(describe(&reconcile(&cluster, &objects).1, Kind::AgentOutdated).contains(AGENT_REVISION));
    cluster.metadata.annotations = Some([(AGENT_REVISION.to_owned(), "6".to_owned())].into());
    let (mut stated, status) = reconcile(&cluster, &objects);
    assert_eq!(describe(&status, Kind::AgentOutdated), "");

    (stated.choices.agent_image, stated.choices.agent_revision) = (OLD_IMAGE.to_owned(), AgentRevision(3));
    let removed = reconcile(&with_spec(""), &rolled_out(&stated)).0.choices;
    assert_eq!((removed.oldest_agent().0, removed.agent_image), (6, defaults().agent_image));
}

#[test]
fn a_new_field_replaces_the_previous_agent() {
    for (is_set, revision) in [(false, 5), (true, 6)] {
        let import = format!("{{host: old, user: shop, acceptMissingWrites: {is_set}}}");
        let cluster = with_spec(&format!("  bootstrap: {{import: {import}}}"));
        assert_eq!(reconcile(&cluster, &running(5)).0.choices.agent_revision.0, revision);
    }
}

#[test]
fn an_older_agent_is_held_and_stops_only_if_it_can_start_again() {
    let stops = |cluster: PostgresCluster, revision| {
        let observed = observed_at(Timestamp::UNIX_EPOCH, &cluster, &running(revision));
        let validation = validate(&observed, &defaults());
        assert_eq!(build(&observed, &validation, &OperatorPods::default()).is_none(), revision < 5);
        validation.hold.map(|hold| hold.stops)
    };
    assert_eq!(stops(with_spec(""), 5), None);
    assert_eq!(stops(restarted(""), 4), Some(false));
    assert_eq!(stops(with_spec("  instances: 0"), 4), Some(true));
    for obstacle in ["paused: true", "version: 16"] {
        assert_eq!(stops(with_spec(&format!("  instances: 0\n  {obstacle}")), 4), Some(false));
    }
}

#[test]
fn a_stopped_cluster_gets_the_current_agent_and_only_later_a_new_image() {
    let mut newer = defaults();
    newer.images.insert(17, "registry.test/postgres:17.12".to_owned());
    let mut objects = running(4);
    objects.stateful_set.as_mut().unwrap().spec.replicas = Some(0);
    for _ in 0..2 {
        let mut observed = observed_at(Timestamp::UNIX_EPOCH, &with_spec(""), &objects);
        let validation = validate(&observed, &newer);
        forget_old_templates(&mut observed, &newer);
        let desired = build(&observed, &validation, &OperatorPods::default()).unwrap();
        assert_eq!(desired.members.settings.oldest_agent, AgentRevision::CURRENT);
        assert_eq!(desired.cluster.image, "registry.test/postgres:17");
        let (set, templates) = (desired.members.stateful_set, desired.members.templates);
        assert!(!json!([set, templates]).to_string().contains(OLD_IMAGE));
        (objects.stateful_set, objects.templates) = (Some(set), Some(templates));
        let proved = observed_at(Timestamp::UNIX_EPOCH, &with_spec(""), &rolled_out(&desired.cluster));
        assert_eq!(validate(&proved, &newer).cluster.unwrap().image, newer.images[&17]);
    }
}

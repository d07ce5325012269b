//! Tests that a field which the members' agent does not know never looks applied.

use api::{
    AgentRevision, PostgresCluster, PostgresClusterStatus, conditions::types, names::labels::RESTARTED_AT,
};
use jiff::Timestamp;
use operator::{
    build::{config_map, stateful_set},
    dereference::objects::ObservedObjects,
    status::{StatusInputs, compute_status},
    validate::{cluster::ValidatedCluster, validate},
};
use serde_json::json;

use crate::common::{
    accepted, default_template, defaults, member_pod, observed_at, parse, plain_settings, rolled_out,
    with_spec,
};

mod proxies;

const OLD_IMAGE: &str = "registry.test/matriarch:0";
const HBA_SECRET: &str = "  postgres: {hbaSecret: {name: ldap}}";

fn running(revision: u32) -> ObservedObjects {
    let mut made = accepted("");
    (made.choices.agent_image, made.choices.agent_revision) = (OLD_IMAGE.to_owned(), AgentRevision(revision));
    rolled_out(&made)
}

fn reconcile(
    cluster: &PostgresCluster,
    objects: &ObservedObjects,
) -> (ValidatedCluster, PostgresClusterStatus) {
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

fn describe(status: &PostgresClusterStatus, type_: &str) -> String {
    let found = status.conditions.iter().find(|condition| condition.type_ == type_);
    found.map_or_default(|it| format!("{} {}: {}", it.status, it.reason, it.message))
}

#[test]
fn a_field_that_restarts_nothing_is_reported_until_all_members_are_replaced() {
    let (kept, status) = reconcile(&with_spec(HBA_SECRET), &running(0));
    assert_eq!(kept.choices.agent_image, OLD_IMAGE);
    for type_ in [types::SPEC_VALID, types::PROGRESSING, types::AGENT_OUTDATED] {
        let said = describe(&status, type_);
        let words = ["AgentTooOld", "postgres.hbaSecret", RESTARTED_AT];
        assert!(words.iter().all(|word| said.contains(word)), "{type_}: {said}");
    }
    assert!(describe(&status, types::SPEC_VALID).starts_with("False"));

    let cluster = restarted(HBA_SECRET);
    let (begun, _) = reconcile(&cluster, &running(0));
    let (begun, status) = reconcile(&cluster, &rolling(&begun, &running(0)));
    let said = describe(&status, types::AGENT_OUTDATED);
    assert!(said.contains("ignore postgres.hbaSecret") && !said.contains(RESTARTED_AT), "{said}");

    let (_, status) = reconcile(&cluster, &rolled_out(&begun));
    assert_eq!(describe(&status, types::AGENT_OUTDATED), "");
    assert!(describe(&status, types::SPEC_VALID).starts_with("True"));
}

#[test]
fn members_learn_of_a_new_revision_only_when_no_older_agent_can_come_back() {
    let oldest = |cluster: &ValidatedCluster| plain_settings(cluster).oldest_agent;
    let (kept, status) = reconcile(&with_spec(HBA_SECRET), &running(1));
    assert_eq!((oldest(&kept), kept.choices.agent_image.as_str()), (AgentRevision(1), OLD_IMAGE));
    assert_eq!(status.pinned.as_ref().unwrap().oldest_agent, AgentRevision(1));
    assert!(describe(&status, types::AGENT_OUTDATED).starts_with("True OlderRevision"));
    assert!(describe(&status, types::SPEC_VALID).starts_with("True"));

    let cluster = restarted("");
    let (begun, _) = reconcile(&cluster, &running(1));
    let under_way = rolling(&begun, &running(1));
    assert_eq!(oldest(&begun), AgentRevision(1));
    assert_eq!(oldest(&reconcile(&cluster, &under_way).0), AgentRevision(1));
    assert_eq!(oldest(&reconcile(&cluster, &rolled_out(&begun)).0), AgentRevision::CURRENT);
    assert_eq!(oldest(&accepted("")), AgentRevision::CURRENT, "a new cluster");

    let forgotten = ObservedObjects { templates: None, pods: vec![member_pod(0, true)], ..under_way };
    assert_eq!(oldest(&reconcile(&cluster, &forgotten).0), AgentRevision::FIRST, "a pod of another template");
}

#[test]
fn the_settings_tell_the_revision_if_the_stored_choices_are_lost() {
    let cluster = with_spec("  logicalReplication: {enabled: true}");
    let (before, _) = reconcile(&cluster, &running(4));
    let settings = Some(config_map::settings(&before, &plain_settings(&before)).unwrap());
    let (after, _) = reconcile(&cluster, &ObservedObjects { templates: None, settings, ..running(4) });
    assert_eq!(after.choices.agent_image, OLD_IMAGE);
    assert_eq!(plain_settings(&after).oldest_agent, AgentRevision(4));
}

#[test]
fn logical_replication_replaces_older_members_and_applies_afterwards() {
    let (kept, status) = reconcile(&with_spec("  logicalReplication: {enabled: false}"), &running(2));
    assert_eq!(kept.choices.agent_image, OLD_IMAGE);
    assert!(status.conditions.iter().all(|it| it.type_ != types::LOGICAL_SLOTS_PROTECTED));
    let cluster = with_spec("  logicalReplication: {enabled: true}");
    let (begun, _) = reconcile(&cluster, &running(2));
    assert!(begun.choices.agent_image != OLD_IMAGE && !plain_settings(&begun).logical_replication);
    assert!(plain_settings(&reconcile(&cluster, &rolled_out(&begun)).0).logical_replication);
}

#[test]
fn an_unknown_revision_never_counts_as_an_old_one() {
    const OWN: &str = "  podTemplate: {spec: {initContainers: [{name: install-agent, image: mine}]}}";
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

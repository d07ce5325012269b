//! From where the superuser logs in. New clusters allow it only inside the pod; older clusters keep the
//! network and report it.

use crate::common::{MINIMAL, cluster, defaults, nothing, observed_at, validated, with_spec};
use api::{MemberSettings, PostgresCluster, SuperuserLogin, names};
use jiff::Timestamp;
use operator::{
    build::{config_map, plan::actions::MemberInstructions, pod, stateful_set},
    dereference::{objects::ObservedObjects, template_memory::TemplateMemory},
    validate::{cluster::ValidatedCluster, validate},
};
use serde_json::Value;

/// The objects of a cluster that an older operator created: its ConfigMaps have neither choices nor this setting, and
/// its members run an older agent.
fn older() -> ObservedObjects {
    let mut made = validated(&cluster(MINIMAL)).unwrap();
    "registry.test/matriarch:0".clone_into(&mut made.choices.agent_image);
    let template = pod::template(&made);
    let memory = TemplateMemory { last_good: Some(template.clone()), given_up: None };
    let mut templates = config_map::templates(&made, memory.to_data());
    templates.data = Some(memory.to_data());
    let told = config_map::member_settings(&made, &MemberInstructions::default(), &[]);
    let mut told = serde_json::to_value(told).unwrap();
    told["postgres"].as_object_mut().unwrap().remove("superuserLogin").expect("new members are told");
    let mut settings = templates.clone();
    settings.data = Some([(names::SETTINGS_KEY.to_owned(), told.to_string())].into());
    ObservedObjects {
        stateful_set: Some(stateful_set::build(&made, 3, template)),
        templates: Some(templates),
        settings: Some(settings),
        ..nothing()
    }
}

fn found(cluster: &PostgresCluster, observed: &ObservedObjects) -> ValidatedCluster {
    validate(&observed_at(Timestamp::UNIX_EPOCH, cluster, observed), &defaults()).cluster.unwrap()
}

/// The observed objects after the operator has stored its choices.
fn written(cluster: &ValidatedCluster, observed: &ObservedObjects) -> ObservedObjects {
    let memory = observed.templates.as_ref().unwrap().data.clone().unwrap();
    ObservedObjects { templates: Some(config_map::templates(cluster, memory)), ..observed.clone() }
}

fn told(cluster: &ValidatedCluster) -> SuperuserLogin {
    let settings = config_map::member_settings(cluster, &MemberInstructions::default(), &[]);
    let text: Value = serde_json::from_str(&settings.to_json().unwrap()).unwrap();
    MemberSettings::from_json(&text.to_string()).unwrap().postgres.superuser_login
}

#[test]
fn a_new_cluster_keeps_the_superuser_off_the_network_unless_asked_for() {
    let new = validated(&cluster(MINIMAL)).unwrap();
    assert_eq!((told(&new), new.superuser_over_network()), (SuperuserLogin::Local, None));
    let asked = validated(&with_spec("  postgres: {superuserLogin: network}")).unwrap();
    assert_eq!((told(&asked), asked.superuser_over_network()), (SuperuserLogin::Network, None));
    // When the field is removed from the spec, the default that was stored at creation applies again.
    let there = written(&asked, &older());
    assert_eq!(told(&found(&cluster(MINIMAL), &there)), SuperuserLogin::Local);
}

#[test]
fn an_older_cluster_keeps_its_login_and_says_what_to_write() {
    let mut there = older();
    for _ in 0..2 {
        let kept = found(&cluster(MINIMAL), &there);
        assert_eq!(told(&kept), SuperuserLogin::Network);
        let (reason, message) = kept.superuser_over_network().unwrap();
        assert!(reason == "KeptFromBefore" && message.contains("write local there"), "{reason}: {message}");
        there = written(&kept, &there);
    }
    let asked = found(&with_spec("  postgres: {superuserLogin: network}"), &there);
    assert_eq!((told(&asked), asked.superuser_over_network()), (SuperuserLogin::Network, None));

    let mut ended = with_spec("  postgres: {superuserLogin: local}");
    let (reason, message) = found(&ended, &there).superuser_over_network().unwrap();
    assert!(reason == "AgentTooOld" && message.contains("matriarch.dev/restarted-at"), "{reason}: {message}");
    ended.metadata.annotations = Some([(names::labels::RESTARTED_AT.to_owned(), "now".to_owned())].into());
    let renewed = found(&ended, &there);
    assert_eq!((told(&renewed), renewed.superuser_over_network()), (SuperuserLogin::Local, None));
}

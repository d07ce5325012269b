//! Tests the superuser's logins. In a new cluster, the superuser may log in only inside the pod. A cluster
//! that an older operator created still allows logins over the network, and its status says so.

use crate::common::{
    MINIMAL, accepted, cluster, defaults, observed_at, plain_settings, rolled_out, with_spec,
};
use api::{MemberSettings, PostgresCluster, SuperuserLogin, health::Reason, names};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use operator::{
    build::config_map,
    dereference::objects::ObservedObjects,
    validate::{cluster::ValidatedCluster, validate},
};

/// The objects of a cluster that an older operator created. The members run an older agent, the settings lack
/// `superuserLogin` and `oldestAgent`, and there is no `choices.json` (the values that the operator chose for
/// omitted fields).
fn older() -> ObservedObjects {
    let mut made = accepted("");
    "registry.test/matriarch:0".clone_into(&mut made.choices.agent_image);
    let mut objects = rolled_out(&made);
    objects.templates.as_mut().unwrap().data.as_mut().unwrap().remove("choices.json");
    let mut settings = serde_json::to_value(plain_settings(&made)).unwrap();
    settings["postgres"].as_object_mut().unwrap().remove("superuserLogin").expect("new settings have it");
    settings.as_object_mut().unwrap().remove("oldestAgent").expect("new settings have it");
    let data = Some([(names::SETTINGS_KEY.to_owned(), settings.to_string())].into());
    ObservedObjects { settings: Some(ConfigMap { data, ..ConfigMap::default() }), ..objects }
}

fn found(cluster: &PostgresCluster, observed: &ObservedObjects) -> ValidatedCluster {
    validate(&observed_at(Timestamp::UNIX_EPOCH, cluster, observed), &defaults()).cluster.unwrap()
}

/// Returns `observed` with the `choices.json` that the operator would write for `cluster`.
fn written(cluster: &ValidatedCluster, observed: &ObservedObjects) -> ObservedObjects {
    let memory = observed.templates.as_ref().unwrap().data.clone().unwrap();
    ObservedObjects { templates: Some(config_map::templates(cluster, memory)), ..observed.clone() }
}

fn login_in_settings(cluster: &ValidatedCluster) -> SuperuserLogin {
    let text = plain_settings(cluster).to_json().unwrap();
    MemberSettings::from_json(&text).unwrap().postgres.superuser_login
}

#[test]
fn a_new_cluster_keeps_the_superuser_off_the_network_unless_asked_for() {
    let new = accepted("");
    assert_eq!((login_in_settings(&new), new.superuser_over_network()), (SuperuserLogin::Local, None));
    let asked = accepted("  postgres: {superuserLogin: network}");
    assert_eq!((login_in_settings(&asked), asked.superuser_over_network()), (SuperuserLogin::Network, None));
    // For a new cluster, `choices.json` stores `local` even if the spec asks for `network`. So removing
    // `superuserLogin` from the spec ends network logins.
    let there = written(&asked, &older());
    assert_eq!(login_in_settings(&found(&cluster(MINIMAL), &there)), SuperuserLogin::Local);
}

#[test]
fn an_older_cluster_keeps_its_login_and_says_what_to_write() {
    let mut there = older();
    for _ in 0..2 {
        let kept = found(&cluster(MINIMAL), &there);
        assert_eq!(login_in_settings(&kept), SuperuserLogin::Network);
        let (reason, message) = kept.superuser_over_network().unwrap();
        assert!(
            reason == Reason::KeptFromBefore && message.contains("write local there"),
            "{reason}: {message}"
        );
        there = written(&kept, &there);
    }
    let asked = found(&with_spec("  postgres: {superuserLogin: network}"), &there);
    assert_eq!((login_in_settings(&asked), asked.superuser_over_network()), (SuperuserLogin::Network, None));

    let ended = found(&with_spec("  postgres: {superuserLogin: local}"), &there);
    assert_eq!((login_in_settings(&ended), ended.superuser_over_network()), (SuperuserLogin::Local, None));
}

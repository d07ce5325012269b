//! The operator's *choices* are the values that it picks for fields that the user left out, such as the major
//! version and the images. The choices are stable, and members cannot change them (K24). The PostgreSQL image
//! follows the operator's default when `spec.update` allows an update.

use crate::common::{
    MINIMAL, accepted, cluster, default_template, defaults, member_pod, nothing, observed_at, plain_settings,
    rolled_out, with_spec,
};
use api::{
    AgentRevision, OperatorStatus, Pinned, PostgresCluster, PostgresClusterStatus,
    health::Reason,
    names::labels::{IN_PLACE_RESTORE, RESTARTED_AT},
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use operator::{
    build::config_map,
    config::Defaults,
    dereference::{choices::Choices, facts::template_hash, objects::ObservedObjects},
    validate::{cluster::ValidatedCluster, image_update::PostponedImage, refusal::SpecRefusal, validate},
};

const THURSDAY: &str = "2026-12-24T12:00:00Z";
const IN_WINDOW: &str = "2026-12-27T03:00:00Z";
const AFTER_IT: &str = "2026-12-27T05:00:00Z";
const NEW: &str = "registry.test/postgres:17.12";

/// The defaults of an upgraded operator: a newer major version and agent, but the same PostgreSQL images.
fn newer_operator() -> Defaults {
    let mut newer = defaults();
    newer.major = 18;
    "registry.test/matriarch:2".clone_into(&mut newer.agent_image);
    newer
}

/// An upgraded operator that also has a newer image of PostgreSQL 17.
fn newer_image() -> Defaults {
    let mut newer = newer_operator();
    newer.images.insert(17, NEW.to_owned());
    newer
}

/// The objects that an upgraded operator finds for this cluster, with three ready members.
fn left_by(made: &ValidatedCluster) -> ObservedObjects {
    ObservedObjects {
        settings: Some(config_map::settings(made, &plain_settings(made)).unwrap()),
        pods: (0..3).map(|ordinal| member_pod(ordinal, true)).collect(),
        ..rolled_out(made)
    }
}

/// The choices and objects of a cluster that has data and was created before the operator was upgraded.
fn made() -> (Choices, ObservedObjects) {
    let first = accepted("");
    let observed = left_by(&first);
    (first.choices, observed)
}

fn found_at(
    now: &str,
    cluster: &PostgresCluster,
    observed: &ObservedObjects,
    defaults: &Defaults,
) -> Result<(ValidatedCluster, Option<PostponedImage>), SpecRefusal> {
    let now: Timestamp = now.parse().unwrap();
    let validation = validate(&observed_at(now, cluster, observed), defaults);
    Ok((validation.cluster?, validation.image.postponed))
}

fn choices(cluster: &PostgresCluster, observed: &ObservedObjects, defaults: &Defaults) -> Choices {
    found_at(THURSDAY, cluster, observed, defaults).unwrap().0.choices
}

/// A status that a compromised member could write.
fn reported(version: i32) -> PostgresClusterStatus {
    let pinned = Pinned {
        version,
        image: Some("evil".to_owned()),
        agent_image: "evil".to_owned(),
        ..Pinned::default()
    };
    let operator = OperatorStatus { pinned: Some(pinned), ..OperatorStatus::default() };
    PostgresClusterStatus { operator, ..PostgresClusterStatus::default() }
}

#[test]
fn k24_neither_a_newer_operator_nor_a_member_changes_the_template() {
    let mut cluster = cluster(MINIMAL);
    cluster.status = Some(reported(18));
    let (first, observed) = made();
    let (today, waiting) = found_at(THURSDAY, &cluster, &observed, &newer_operator()).unwrap();
    assert_eq!((&today.choices, waiting), (&first, None));
    assert_eq!(rolled_out(&today).stateful_set, observed.stateful_set);
}

#[test]
fn choices_that_are_lost_are_found_in_the_operators_other_objects() {
    let mut cluster = with_spec("  update: {strategy: manual}");
    cluster.status = Some(reported(18));
    let (first, there) = made();
    let there = ObservedObjects { pods: Vec::new(), ..there };
    let without_map = ObservedObjects { templates: None, ..there.clone() };
    assert_eq!(choices(&cluster, &without_map, &newer_image()), first, "a user deleted the ConfigMap");

    let without_settings = ObservedObjects { settings: None, ..without_map };
    assert_eq!(choices(&cluster, &without_settings, &newer_image()).agent_revision, AgentRevision::CURRENT);

    // The StatefulSet can be missing too. The operator deletes and recreates it when a claim template
    // changes, and may crash between the two steps.
    let mut without_set =
        ObservedObjects { stateful_set: None, claims: vec![PersistentVolumeClaim::default()], ..there };
    without_set.templates.as_mut().unwrap().data.as_mut().unwrap().remove("choices.json");
    assert_eq!(choices(&cluster, &without_set, &newer_image()), first, "the last good template says it, too");

    let nothing_left = ObservedObjects { claims: without_set.claims, ..nothing() };
    let made = choices(&cluster, &nothing_left, &newer_image());
    assert_eq!(made.version, 18, "the status can only select a default image");
    assert_eq!(made.image.as_ref(), newer_image().images.get(&18));
    assert_eq!(made.agent_image, newer_image().agent_image);
}

#[test]
fn before_there_is_data_choices_are_made_anew() {
    let mut cluster = cluster(MINIMAL);
    cluster.status = Some(reported(17));
    let choices = choices(&cluster, &nothing(), &newer_operator());
    assert_eq!((choices.version, choices.agent_image), (18, newer_operator().agent_image));
}

#[test]
fn a_new_default_image_is_followed_and_brings_the_operators_agent() {
    let followed = choices(&cluster(MINIMAL), &made().1, &newer_image());
    assert_eq!((followed.version, followed.image.as_deref()), (17, Some(NEW)));
    assert_eq!(followed.agent_image, newer_image().agent_image);
}

#[test]
fn a_new_default_image_waits_for_the_window_and_goes_on_after_it() {
    let cluster = with_spec("  update: {maintenanceWindows: [\"Sun 02:00-04:00 UTC\"]}");
    let (first, observed) = made();
    let (held, waiting) = found_at(THURSDAY, &cluster, &observed, &newer_image()).unwrap();
    assert_eq!(held.choices, first);
    let waiting = waiting.unwrap();
    assert_eq!((waiting.image.as_str(), waiting.current.as_str()), (NEW, "registry.test/postgres:17"));
    let postponement = waiting.postponement;
    assert!(postponement.until.contains("opens on Sun 2026-12-27 02:00 UTC"), "{postponement:?}");
    assert_eq!(postponement.begins, Some("2026-12-27T02:00:00Z".parse().unwrap()), "when to reconcile again");

    let mut without_one = observed.clone();
    without_one.pods.pop();
    let (held, waiting) = found_at(IN_WINDOW, &cluster, &without_one, &newer_image()).unwrap();
    assert_eq!(held.choices, first, "the roll-out could outlast the window");
    assert_eq!(waiting.unwrap().postponement.reason, Reason::MembersMissing);

    let (begun, waiting) = found_at(IN_WINDOW, &cluster, &observed, &newer_image()).unwrap();
    assert_eq!((begun.image.as_str(), waiting), (NEW, None));
    // The operator dies right after it has written its choices.
    let templates = config_map::templates(&begun, std::collections::BTreeMap::new());
    let interrupted = ObservedObjects { templates: Some(templates), ..observed };
    let (later, _) = found_at(AFTER_IT, &cluster, &interrupted, &newer_image()).unwrap();
    assert_eq!(later.choices, begun.choices);
}

#[test]
fn what_the_user_changes_waits_for_no_window_and_brings_no_new_image() {
    let update =
        "  update: {maintenanceWindows: [\"Sun 02:00-04:00 UTC\"]}\n  resources: {requests: {cpu: 2}}";
    let (first, observed) = made();
    let (edited, _) = found_at(THURSDAY, &with_spec(update), &observed, &newer_image()).unwrap();
    assert_eq!(edited.choices, first);
    let template = default_template(&edited);
    assert_ne!(template_hash(template.metadata.as_ref()), None);
    assert_ne!(template, observed.stateful_set.unwrap().spec.template);
}

#[test]
fn a_restart_of_all_members_brings_the_newest_images_whatever_the_strategy_is() {
    let mut cluster = with_spec("  update: {strategy: manual}");
    let (first, observed) = made();
    let (held, waiting) = found_at(THURSDAY, &cluster, &observed, &newer_image()).unwrap();
    assert_eq!((held.choices, waiting.unwrap().postponement.reason), (first, Reason::Manual));
    cluster.metadata.annotations = Some([(RESTARTED_AT.to_owned(), "now".to_owned())].into());
    assert_eq!(choices(&cluster, &observed, &newer_image()).image.as_deref(), Some(NEW));
    assert_eq!(choices(&cluster, &observed, &newer_operator()).agent_image, newer_operator().agent_image);
}

#[test]
fn the_users_own_image_can_be_reverted() {
    let mut own = with_spec("  update: {strategy: manual}\n  image: mine");
    let (first, observed) = made();
    let (tried, _) = found_at(THURSDAY, &own, &observed, &newer_image()).unwrap();
    assert_eq!((tried.image.as_str(), &tried.choices), ("mine", &first), "the former image is remembered");

    let proved = left_by(&tried);
    let (proved, _) = found_at(THURSDAY, &own, &proved, &newer_image()).unwrap();
    own.spec.image = None;
    let (back, _) = found_at(THURSDAY, &own, &left_by(&proved), &newer_image()).unwrap();
    assert_eq!(back.image, NEW, "members are replaced anyway, and the former image may be years old");
}

#[test]
fn a_restore_in_place_starts_no_postponed_update() {
    let former = made().0.image.unwrap();
    let mut restored =
        with_spec(&format!("  update: {{strategy: manual}}\n  version: 17\n  image: {former}"));
    restored.metadata.annotations = Some([(IN_PLACE_RESTORE.to_owned(), "journal".to_owned())].into());
    let (new, _) = found_at(THURSDAY, &restored, &nothing(), &newer_image()).unwrap();
    let (proved, _) = found_at(THURSDAY, &restored, &left_by(&new), &newer_image()).unwrap();

    (restored.spec.image, restored.metadata.annotations) = (None, None);
    let (tidied, postponed) = found_at(THURSDAY, &restored, &left_by(&proved), &newer_image()).unwrap();
    assert_eq!((tidied.image, postponed.unwrap().image.as_str()), (former, NEW));
}

#[test]
fn the_major_version_of_data_cannot_change() {
    let error = found_at(THURSDAY, &with_spec("  version: 18"), &made().1, &newer_image()).unwrap_err();
    assert!(error.to_string().contains("this cluster is 17"), "{error}");
}

#[test]
fn the_stored_name_of_the_official_image_stays_until_the_minor_version_changes() {
    let with_default = |image: &str| Defaults { images: [(17, image.to_owned())].into(), ..defaults() };
    let (first, _) = found_at(THURSDAY, &with_spec(""), &nothing(), &with_default("postgres:17.12")).unwrap();
    let found =
        |spec, image| found_at(THURSDAY, &with_spec(spec), &left_by(&first), &with_default(image)).unwrap();
    for spec in ["", "  update: {strategy: manual}"] {
        let (kept, waiting) = found(spec, "docker.io/library/postgres:17.12-trixie");
        assert_eq!((&kept.choices, waiting), (&first.choices, None));
    }
    for image in ["docker.io/library/postgres:17.13-trixie", "postgres:17.12@sha256:01", NEW] {
        assert_eq!(found("", image).0.image, image);
    }
}

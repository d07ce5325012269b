//! Chooses values for omitted fields: the version, the images, and where the superuser may log in from (K24).
//!
//! The operator stores its [`Choices`] in a ConfigMap. No choices are stored if an older operator created the
//! cluster, or if a user deleted the ConfigMap or the whole cluster. The operator then derives the choices
//! from the StatefulSet, the members' settings and the note on their volume claims. These sources are safe,
//! because a compromised member cannot write them.

use std::collections::BTreeMap;

use api::{
    AgentRevision, PostgresCluster, SuperuserLogin, agent_revision::has_new_field, health::Reason, names,
};
use k8s_openapi::api::core::v1::{Container, PodSpec};
use kube::ResourceExt as _;

use super::{
    agent_revision,
    hold::Hold,
    image_update::{ImageUpdate, Postponement, allowed_update},
    major_upgrade,
    refusal::SpecRefusal,
    release::is_same_official_release,
};
use crate::{
    config::Defaults,
    dereference::{
        ObservedCluster,
        choices::{Choices, Triggers},
        facts::template_hash,
        obstacle::is_agent_image_refused,
        pool_id::PoolId,
    },
};

/// The earlier choices for a cluster, and which of them may change now.
#[derive(Clone, Debug, Default)]
pub struct EarlierChoices {
    /// `None` until the cluster has data, so that version and image can still change if initialization fails.
    /// A running import counts as data, unless the spec asks for another version.
    pub choices: Option<Choices>,
    pub update: ImageUpdate,
    /// Whether the cluster has data, but no object says where its superuser could log in from.
    pub is_login_forgotten: bool,
    /// The image with which all members were last ready, or else the StatefulSet's.
    pub working_image: Option<String>,
    /// Whether a member stays down because the chosen agent image can no longer be pulled.
    pub is_agent_lost: bool,
    /// Whether the leader hears a side-car that is older than the last release.
    pub has_old_sidecar: bool,
    pub hold: Option<Hold>,
    /// Unlike `choices`, these count also without data.
    pub triggers: Triggers,
}

impl EarlierChoices {
    pub fn new(observed: &ObservedCluster, defaults: &Defaults) -> Self {
        let ObservedCluster { cluster, objects, .. } = observed;
        let stored = || objects.templates.as_ref().and_then(Choices::from_config_map);
        let has_data = observed.has_data();
        let mut choices =
            has_data.then(|| stored().unwrap_or_else(|| derive_from_objects(observed, defaults)));
        if let Some(choices) = &mut choices {
            major_upgrade::advance(choices, observed);
            agent_revision::update(choices, observed, defaults);
            keep_proved_default(choices, observed);
        }
        if let Some(choices) = &mut choices
            && let Some(version) = cluster.spec.version.filter(|version| *version != choices.version)
            && !observed.is_version_known()
        {
            (choices.version, choices.image) = (version, None);
        }
        // While `spec.image` is set, the operator remembers its own earlier image, so that a user can return
        // to that image by removing the field. The earlier image is forgotten once every member has been
        // ready with `spec.image`. After that, removing the field selects the newest default image.
        let proved = || image_of(&objects.last_good_pod()?.containers, names::CONTAINER);
        if let Some(choices) = &mut choices
            && cluster.spec.image.is_some()
            && cluster.spec.image == proved()
            && !is_image_borrowed(cluster)
        {
            choices.image = None;
        }
        let is_login_forgotten = has_data && stored().is_none() && earlier_login(observed).is_none();
        let in_force = objects
            .stateful_set
            .as_ref()
            .and_then(|set| image_of(&set.spec.template.spec.as_ref()?.containers, names::CONTAINER));
        let working_image = proved().or(in_force);
        // Other images would replace the pods, and so discard all that an import has copied.
        let of_import = observed.running_import().and_then(|_| stored());
        let of_import =
            of_import.filter(|it| cluster.spec.version.is_none_or(|version| version == it.version));
        let is_agent_lost = choices.as_ref().is_some_and(|it| is_agent_lost(observed, &it.agent_image));
        let choices = choices.or(of_import);
        let of_restore = cluster.spec.bootstrap.restore.as_ref().and_then(|_| stored());
        let hold = choices.as_ref().or(of_restore.as_ref()).and_then(|it| Hold::find(observed, it));
        // Without a last good template, a new image could neither be checked nor be rolled back.
        let update =
            if choices.as_ref().is_some_and(|it| it.is_agent_unproved || !it.oldest_agent().is_supported()) {
                let until = "until all members are ready with the operator's agent".to_owned();
                ImageUpdate::Postponed(Postponement { reason: Reason::AgentTooOld, until, begins: None })
            } else {
                allowed_update(observed)
            };
        let oldest_sidecar =
            cluster.status.as_ref().and_then(|it| it.leader.proxies.as_ref()?.oldest_sidecar);
        Self {
            is_agent_lost,
            has_old_sidecar: cluster.spec.proxy.is_some()
                && oldest_sidecar.is_some_and(|it| !it.is_supported()),
            choices,
            hold,
            update,
            is_login_forgotten,
            working_image,
            triggers: stored().map_or_else(|| derive_triggers(observed), |stored| stored.triggers),
        }
    }

    /// A cluster that is too old and not held is stopped, so its former agent never runs again.
    pub(super) fn is_stopped_with_old_agent(&self) -> bool {
        self.hold.is_none() && self.choices.as_ref().is_some_and(|it| !it.oldest_agent().is_supported())
    }
}

/// The start after a hold cannot be rolled back, so it takes no default image that is new or was given up.
fn keep_proved_default(choices: &mut Choices, observed: &ObservedCluster) {
    let ObservedCluster { cluster, objects, .. } = observed;
    if !choices.oldest_agent().is_supported()
        && choices.upgrade.is_none()
        && cluster.spec.image.is_none()
        && image_in_pod_template(cluster).is_none()
        && (choices.image.is_none() || objects.template_memory().given_up.is_some())
        && let Some(good) = objects.last_good_pod()
    {
        choices.image = image_of(&good.containers, names::CONTAINER);
    }
}

/// A passive member does not count, because it is no reason to replace the primary. During the pause of a
/// major upgrade, no pod can be replaced.
fn is_agent_lost(observed: &ObservedCluster, image: &str) -> bool {
    if observed.facts.upgrade.as_ref().is_some_and(|upgrade| upgrade.holds_changes) {
        return false;
    }
    let held_up = observed.facts.members.iter().filter(|(_, member)| member.obstacle.is_some());
    held_up.filter_map(|(name, _)| observed.objects.pod(name)).any(|pod| {
        is_agent_image_refused(pod)
            && observed.objects.declared_spec(pod).and_then(agent_image_of).as_deref() == Some(image)
    })
}

/// Returns the choices and the PostgreSQL image to run. Values in the spec take precedence. The major version
/// changes only by an upgrade, and earlier images are kept until an update is allowed.
pub fn choose(
    cluster: &PostgresCluster,
    earlier: &EarlierChoices,
    defaults: &Defaults,
) -> Result<(Choices, String), SpecRefusal> {
    let EarlierChoices { update, is_agent_lost, has_old_sidecar, hold, triggers, working_image, .. } =
        earlier;
    let is_too_old = earlier.is_stopped_with_old_agent();
    let own_agent_revision = agent_revision::of_own_image(cluster, earlier.choices.as_ref(), defaults);
    if let Some(old) = own_agent_revision.filter(|it| !it.is_supported() && hold.is_none()) {
        return Err(SpecRefusal::OwnAgentTooOld(old));
    }
    let earlier = &major_upgrade::with_target(&cluster.spec, earlier, defaults)?;
    let upgrade = earlier.as_ref().and_then(|earlier| earlier.upgrade.clone());
    let stored_image = earlier.as_ref().and_then(|earlier| earlier.image_despite(&cluster.spec));
    let version = match (cluster.spec.version.filter(|_| stored_image.is_none()), earlier) {
        (Some(wanted), Some(earlier)) if wanted < earlier.version => {
            return Err(SpecRefusal::LowerVersion { wanted, pinned: earlier.version });
        }
        (Some(wanted), Some(earlier)) if wanted > earlier.version => {
            return Err(SpecRefusal::UnconfirmedUpgrade { wanted, pinned: earlier.version });
        }
        (Some(wanted), _) => wanted,
        (None, Some(earlier)) => earlier.version,
        (None, None) => defaults.major,
    };
    let earlier_image = earlier.as_ref().and_then(|earlier| earlier.image.clone());
    let (image, active_image) = if let Some(given) = stored_image.or(cluster.spec.image.as_ref()) {
        (is_image_borrowed(cluster).then(|| given.clone()).or(earlier_image), given.clone())
    } else {
        let default = defaults.images.get(&version);
        let kept = earlier_image.filter(|image| {
            matches!(update, ImageUpdate::Postponed(_))
                || upgrade.is_some()
                || default.is_none_or(|default| is_same_official_release(image, default))
        });
        let image = kept.or(default.cloned()).ok_or_else(|| missing_image(version, defaults))?;
        (Some(image.clone()), image)
    };
    let is_kept = |earlier: &Choices| {
        let knows_spec = earlier.agent_revision >= AgentRevision::CURRENT || !has_new_field(&cluster.spec);
        // A new agent would replace the proxies, which carry the sessions through a major upgrade.
        let must_wait = upgrade.is_some() || *has_old_sidecar;
        must_wait || (*update != ImageUpdate::All && earlier.image == image && knows_spec)
    };
    let is_current = |earlier: &Choices| {
        earlier.agent_image == defaults.agent_image && earlier.agent_revision == AgentRevision::CURRENT
    };
    let (agent_image, agent_revision, former_agent_revision) = match earlier.as_ref().filter(|_| !is_too_old)
    {
        Some(earlier) if hold.is_some() || is_current(earlier) || (!is_agent_lost && is_kept(earlier)) => {
            (earlier.agent_image.clone(), earlier.agent_revision, earlier.former_agent_revision)
        }
        former => (defaults.agent_image.clone(), AgentRevision::CURRENT, former.map(Choices::oldest_agent)),
    };
    let superuser_login = earlier.as_ref().map_or(SuperuserLogin::Local, |earlier| earlier.superuser_login);
    let assigned_user = earlier.as_ref().map_or(defaults.platform.openshift, |earlier| earlier.assigned_user);
    let choices = Choices {
        version,
        image,
        agent_image,
        superuser_login,
        agent_revision,
        former_agent_revision,
        own_agent_revision,
        is_agent_unproved: is_too_old || earlier.as_ref().is_some_and(|it| it.is_agent_unproved),
        proved_image: if is_too_old {
            working_image.clone()
        } else {
            earlier.as_ref().and_then(|it| it.proved_image.clone())
        },
        assigned_user,
        // `super::growth` decides these.
        grown_sizes: BTreeMap::new(),
        upgrade,
        place: None,
        triggers: triggers.updated_from(cluster),
    };
    Ok((choices, active_image))
}

/// During a restore in place, `spec.image` names the image of the former cluster, whose choices are gone. That image
/// becomes the choice, so that a postponed update still waits when the plugin removes the field.
fn is_image_borrowed(cluster: &PostgresCluster) -> bool {
    cluster.annotations().contains_key(names::labels::IN_PLACE_RESTORE)
        && image_in_pod_template(cluster).is_none()
}

pub(crate) fn image_in_pod_template(cluster: &PostgresCluster) -> Option<String> {
    image_in_template(cluster, "containers", names::CONTAINER)
}

/// `list` is the field of the pod's spec that has the container.
pub(super) fn image_in_template(cluster: &PostgresCluster, list: &str, name: &str) -> Option<String> {
    let containers = cluster.spec.pod_template.as_ref()?.get("spec")?.get(list)?.as_array()?;
    let container = containers.iter().find(|it| it.get("name").is_some_and(|there| there == name))?;
    container.get("image")?.as_str().map(str::to_owned)
}

pub(super) fn missing_image(major: i32, defaults: &Defaults) -> SpecRefusal {
    let known = defaults.images.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    SpecRefusal::NoImage { major, known }
}

/// Derives the choices for a cluster without stored choices. The major version is read from the status only
/// as a last resort, because members can forge the status. A forged version can only select among the
/// operator's own images.
fn derive_from_objects(observed: &ObservedCluster, defaults: &Defaults) -> Choices {
    let ObservedCluster { cluster, objects, .. } = observed;
    let in_settings = objects.member_settings().map(|settings| settings.version);
    let oldest_agent = agent_revision::derive_oldest(objects);
    let in_status = || Some(cluster.status.as_ref()?.operator.pinned.as_ref()?.version);
    let note = observed.volume_note();
    let noted = note.as_ref().and_then(|note| note.version);
    let version = noted.or(in_settings).or(cluster.spec.version).or_else(in_status).unwrap_or(defaults.major);

    let in_force = objects.stateful_set.as_ref().and_then(|set| set.spec.template.spec.clone());
    let pod = in_force.or_else(|| objects.last_good_pod()).unwrap_or_default();
    let agent_image = agent_image_of(&pod).filter(|_| agent_revision::own_image(cluster).is_none());
    let hash =
        objects.stateful_set.as_ref().and_then(|set| template_hash(set.spec.template.metadata.as_ref()));
    let is_rolling = objects
        .pods_of(&observed.facts.cluster, &PoolId::Default)
        .any(|pod| template_hash(Some(&pod.metadata)) != hash);
    let is_user_assigned = defaults.platform.openshift
        && pod.security_context.as_ref().is_none_or(|it| it.run_as_user.is_none());
    Choices {
        version,
        image: image_of(&pod.containers, names::CONTAINER).filter(|_| cluster.spec.image.is_none()),
        // The operator knows the revision of its own agent image only. Others are at least the oldest.
        agent_revision: if agent_image.as_ref().is_none_or(|image| *image == defaults.agent_image) {
            AgentRevision::CURRENT
        } else {
            oldest_agent
        },
        former_agent_revision: is_rolling.then_some(oldest_agent),
        own_agent_revision: None,
        is_agent_unproved: false,
        proved_image: None,
        agent_image: agent_image.unwrap_or_else(|| defaults.agent_image.clone()),
        assigned_user: note.map_or(is_user_assigned, |note| note.assigned_user),
        superuser_login: earlier_login(observed).unwrap_or(SuperuserLogin::Local),
        grown_sizes: BTreeMap::new(),
        upgrade: None,
        place: None,
        triggers: derive_triggers(observed),
    }
}

/// Without stored choices, the StatefulSet shows the last restart.
fn derive_triggers(observed: &ObservedCluster) -> Triggers {
    let template = observed.objects.stateful_set.as_ref().map(|set| &set.spec.template);
    let annotations = template.and_then(|template| template.metadata.as_ref()?.annotations.as_ref());
    let restarted_at = annotations.and_then(|all| all.get(names::labels::RESTARTED_AT)).cloned();
    Triggers { restarted_at, upgrade_attempt: None }
}

/// Where the superuser could log in from, according to the members' settings and the note on their volumes.
fn earlier_login(observed: &ObservedCluster) -> Option<SuperuserLogin> {
    let in_settings = observed.objects.member_settings().map(|settings| settings.postgres.superuser_login);
    let noted = observed.volume_note().map(|note| note.superuser_login);
    in_settings.into_iter().chain(noted).min_by_key(|login| *login == SuperuserLogin::Network)
}

pub(crate) fn agent_image_of(pod: &PodSpec) -> Option<String> {
    image_of(pod.init_containers.as_deref()?, names::INSTALL_CONTAINER)
}

pub(crate) fn image_of(containers: &[Container], name: &str) -> Option<String> {
    containers.iter().find(|container| container.name == name)?.image.clone()
}

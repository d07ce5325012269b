//! Finds out which revision of the agent the members run. A revision that is unknown counts as that of the last
//! release, because a lower one would hold a healthy cluster.

use api::{AgentRevision, PostgresCluster, names};
use k8s_openapi::api::core::v1::PodSpec;
use kube::ResourceExt;

use super::choices::{agent_image_of, image_in_template};
use crate::{
    config::Defaults,
    dereference::{ObservedCluster, choices::Choices, objects::ObservedObjects},
};

/// The revision of the first release. Operators up to 0.2.0 have also stored it for one that they did not know.
const FIRST_OR_UNKNOWN: AgentRevision = AgentRevision(0);
/// The first revision with the init container for time zones, and the last without a note on the StatefulSet.
const OF_0_2_0: AgentRevision = AgentRevision(5);

/// The agent's image, if `spec.podTemplate` names one.
pub(super) fn own_image(cluster: &PostgresCluster) -> Option<String> {
    image_in_template(cluster, "initContainers", names::INSTALL_CONTAINER)
}

pub(super) fn of_own_image(
    cluster: &PostgresCluster,
    earlier: Option<&Choices>,
    defaults: &Defaults,
) -> Option<AgentRevision> {
    let own = own_image(cluster)?;
    if own == defaults.agent_image {
        return Some(AgentRevision::CURRENT);
    }
    let known_old = earlier.filter(|it| it.agent_image == own && !it.agent_revision.is_supported());
    let known_old = known_old.map(|it| it.agent_revision);
    let certain = known_old.filter(|it| *it != FIRST_OR_UNKNOWN);
    Some(certain.or_else(|| noted_on(cluster)).or(known_old).unwrap_or(AgentRevision::PREVIOUS))
}

fn noted_on(object: &impl ResourceExt) -> Option<AgentRevision> {
    let revision = object.annotations().get(names::labels::AGENT_REVISION)?.parse().ok()?;
    Some(AgentRevision(revision).min(AgentRevision::CURRENT))
}

/// The lowest revision among the members of a cluster without stored choices.
pub(super) fn derive_oldest(objects: &ObservedObjects) -> AgentRevision {
    let in_settings = objects.member_settings().map(|settings| settings.oldest_agent);
    // The settings are written first. So after a crash, they may be ahead of a StatefulSet without a note.
    let if_ahead = in_settings.filter(|it| *it > OF_0_2_0).map(|_| FIRST_OR_UNKNOWN);
    let of_set = objects.stateful_set.as_ref().and_then(|set| noted_on(set).or(if_ahead));
    of_set.or(in_settings).unwrap_or(AgentRevision::PREVIOUS)
}

/// Corrects what an earlier operator has guessed, and follows the roll-out and the user's own image.
pub(super) fn update(choices: &mut Choices, observed: &ObservedCluster, defaults: &Defaults) {
    let ObservedCluster { cluster, objects, facts, .. } = observed;
    let (own, good) = (own_image(cluster), objects.last_good_pod());
    let in_force = objects.stateful_set.as_ref().and_then(|set| set.spec.template.spec.as_ref());
    choices.agent_revision = corrected(choices.agent_revision, in_force.or(good.as_ref()));
    let proved = good.as_ref().and_then(agent_image_of);
    let mut former = choices.former_agent_revision.map(|it| corrected(it, good.as_ref().or(in_force)));
    // The stored revision says nothing about an own image that an earlier operator has rolled out.
    let runs_other_image = proved.as_ref().is_some_and(|it| *it != choices.agent_image);
    if former == Some(FIRST_OR_UNKNOWN)
        && own.is_some()
        && (runs_other_image || choices.agent_revision.is_supported())
    {
        former = None;
        choices.own_agent_revision.get_or_insert(AgentRevision::PREVIOUS);
    }
    choices.former_agent_revision = former;
    // A held cluster stores no choices, so only this note remembers an own image that was stated to be old.
    let noted = objects.stateful_set.as_ref().and_then(noted_on);
    let oldest = choices.oldest_agent().min(noted.unwrap_or(AgentRevision::CURRENT));

    if own.is_none() && choices.own_agent_revision.is_some() {
        // The pods are replaced anyway, and the stored image may be years old.
        choices.agent_image.clone_from(&defaults.agent_image);
        choices.agent_revision = AgentRevision::CURRENT;
    }
    choices.own_agent_revision = of_own_image(cluster, Some(&*choices), defaults);
    if good.is_some() {
        (choices.is_agent_unproved, choices.proved_image) = (false, None);
    }

    let Some(proved) = proved else { return };
    let wanted = own.unwrap_or_else(|| choices.agent_image.clone());
    // The members of other pools may be replaced much later, for example a shadow that is held.
    let mut in_pools = facts.pools.iter().flat_map(|it| objects.pods_of(&facts.cluster, &it.id));
    let is_behind = in_pools
        .any(|pod| objects.declared_spec(pod).and_then(agent_image_of).is_some_and(|image| image != wanted));
    choices.former_agent_revision =
        if proved == wanted { former.filter(|_| is_behind) } else { Some(oldest) };
}

/// `pod` has the agent whose revision was stored.
fn corrected(stored: AgentRevision, pod: Option<&PodSpec>) -> AgentRevision {
    let mut init_containers = pod.into_iter().flat_map(|pod| pod.init_containers.iter().flatten());
    let has_time_zones = init_containers.any(|it| it.name == names::TIME_ZONES_CONTAINER);
    if stored == FIRST_OR_UNKNOWN && has_time_zones { OF_0_2_0 } else { stored }
}

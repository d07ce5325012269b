//! Holds the mode `async` back until every pod that can lead has the probe for it ([`crate::liveness`]).
//! It also waits for the last logical slot to be dropped.

use api::DurabilityMode;
use kube::ResourceExt as _;

use super::{DesiredMembers, plan::actions::Progress};
use crate::{
    dereference::{ObservedCluster, facts::ClusterFacts},
    liveness,
};

const WAITING: &str =
    "the mode async begins when every member that can lead has a pod with a quicker liveness probe";
const TOO_SLOW: &str = "durability.mode: async needs a liveness probe that ends a hung member within seconds, so the mode stays quorum; remove the times of livenessProbe from podTemplate or from the webhook that sets them, or write quorum";

pub(super) fn hold_back(observed: &ObservedCluster, members: &mut DesiredMembers) {
    let ObservedCluster { cluster, objects, facts, .. } = observed;
    if cluster.spec.durability.mode != DurabilityMode::Async {
        return;
    }
    if super::logical_slots::name_remaining(cluster).is_some() {
        keep_quorum(facts, members);
        return;
    }
    // A StatefulSet counts too, because it may create a pod at any moment.
    let pools = facts.electable_pools();
    let sets = pools.iter().filter_map(|pool| objects.stateful_set_of(&pool.id));
    let templates = sets.chain([&members.stateful_set]).map(|set| &set.spec.template.spec);
    let pods = objects.pods.iter().filter(|pod| !facts.is_passive(&pod.name_any())).map(|pod| &pod.spec);
    let slow: Vec<_> = templates.chain(pods).flatten().filter(|pod| !liveness::suits_async(pod)).collect();
    let is_outdated = slow.iter().any(|pod| liveness::is_outdated(&cluster.spec, pod));
    // Released operators accepted any probe, and an upgrade must not change the mode.
    let is_in_force = objects.member_settings().map_or_else(
        || objects.known_record().is_some_and(ha::Record::has_lease),
        |settings| settings.durability.mode == DurabilityMode::Async,
    );
    if slow.is_empty() || (is_in_force && !is_outdated) {
        return;
    }
    let is_template_fit = members.stateful_set.spec.template.spec.as_ref().is_some_and(liveness::suits_async);
    match &mut members.progress {
        Progress::Settled if is_outdated => members.progress = Progress::Rolling(WAITING.to_owned()),
        Progress::Rolling(what)
        | Progress::Scaling(what)
        | Progress::Replacing(what)
        | Progress::Restarting(what)
            if is_template_fit =>
        {
            *what = format!("{what}; {WAITING}");
        }
        _ => members.mode_refusal = Some(TOO_SLOW),
    }
    keep_quorum(facts, members);
}

fn keep_quorum(facts: &ClusterFacts, members: &mut DesiredMembers) {
    let durability = &mut members.settings.durability;
    durability.mode = DurabilityMode::Quorum;
    // A spec with `async` may ask for more acknowledgements than it has standbys.
    let standbys = u32::try_from(facts.wanted_electable().len().saturating_sub(1)).unwrap_or(u32::MAX);
    durability.acks = durability.acks.min(standbys.max(1));
}

//! Holds a cluster whose agent is older than the last release (decision 41).
//!
//! Nothing is built for such a cluster, as for a refused spec. Its members only stop, all at once. The next start
//! has the current agent, so that old and new agents never meet.

use std::time::Duration;

use api::{health::Kind, names};
use kube::ResourceExt as _;

use super::{
    choices::{EarlierChoices, image_in_pod_template, image_of},
    cluster::ValidatedCluster,
    refusal::SpecRefusal,
};
use crate::{
    build::pod,
    config::Defaults,
    dereference::{
        ObservedCluster, choices::Choices, facts::template_hash, major_upgrade::UpgradeStage,
        obstacle::silent_node, template_memory::is_memory_key,
    },
};

/// A pod that takes longer to end may be on a lost node. The operator cannot always read nodes.
const OVERDUE_AFTER: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub struct Hold {
    /// The choices that stay in force.
    pub choices: Box<Choices>,
    /// The operation that the old agent must finish, because the current one could not continue it.
    pub unfinished: Option<&'static str>,
    /// What else the stop waits for, and what to do about it.
    pub obstacle: Option<String>,
    /// Why an earlier operator has rolled back the change that the spec still asks for.
    pub halted: Option<String>,
    /// Whether the members are stopped now.
    pub stops: bool,
}

impl Hold {
    pub(super) fn find(observed: &ObservedCluster, choices: &Choices) -> Option<Self> {
        let ObservedCluster { cluster, objects, facts, .. } = observed;
        let mut sets = objects.stateful_set.iter().chain(objects.pools.stateful_sets.values());
        let may_run = !objects.pods.is_empty() || sets.any(|set| set.spec.replicas != Some(0));
        let is_upgrading = facts.upgrade.as_ref().is_some_and(|it| it.stage != UpgradeStage::Pending);
        if choices.oldest_agent().is_supported() || !(may_run || is_upgrading) {
            return None;
        }
        let operations = [
            (is_upgrading, "major upgrade"),
            (!observed.has_data(), "restore or import"),
            (facts.is_promoting_site, "takeover"),
        ];
        let unfinished = operations.into_iter().find_map(|(runs, name)| runs.then_some(name));
        // A stop that has begun is completed even if the user already asks for members again.
        let is_asked = cluster.spec.instances == 0 || facts.replicas == Some(0);
        let stops = is_asked && unfinished.is_none() && !cluster.spec.paused;
        Some(Self { choices: Box::new(choices.clone()), unfinished, obstacle: None, halted: None, stops })
    }

    /// Lets the stop begin only if it can end, and if the members can start again. `cluster` is `None` if the spec
    /// is refused.
    pub(super) fn with_obstacle(
        self,
        observed: &ObservedCluster,
        cluster: Option<&ValidatedCluster>,
    ) -> Self {
        let has_begun = observed.facts.replicas == Some(0);
        let halted = cluster.and_then(|it| find_given_up(observed, it));
        let of_spec = match cluster {
            None => Some(format!("the spec is refused; see {}", Kind::SpecValid)),
            Some(it) if it.spec.paused => Some("spec.paused is set".to_owned()),
            Some(_) if has_begun => None,
            Some(it) => find_start_obstacle(observed, it).or_else(|| {
                let advice =
                    format!("the start would repeat a change that failed; see {}", Kind::RollOutHalted);
                halted.is_some().then_some(advice)
            }),
        };
        let obstacle = find_lost_pod(observed).or(of_spec);
        let stops = self.stops && cluster.is_some() && (has_begun || obstacle.is_none());
        Self { obstacle, halted, stops, ..self }
    }
}

/// An old agent on a lost node may still run, so only a user can say that its pod has ended.
fn find_lost_pod(observed: &ObservedCluster) -> Option<String> {
    let ObservedCluster { cluster, objects, facts, .. } = observed;
    let (pod, _) = facts.all_members().find(|(name, member)| {
        member.terminating_for > OVERDUE_AFTER
            || objects.pod(name).is_some_and(|pod| silent_node(pod, objects).is_some())
    })?;
    Some(format!(
        "{pod} may be on a lost node, where it never ends; if so, bring the node back, or make sure that it is off \
         and run `kubectl delete pod {pod} -n {} --force`",
        cluster.namespace().unwrap_or_default()
    ))
}

fn find_given_up(observed: &ObservedCluster, cluster: &ValidatedCluster) -> Option<String> {
    let default = cluster.default_pool();
    [&default].into_iter().chain(&cluster.pools).find_map(|pool| {
        let given_up = observed.objects.pool_memory(&pool.id, pool.role).given_up?;
        let wanted = pod::template(cluster, pool);
        (template_hash(wanted.metadata.as_ref()) == Some(given_up.hash.as_str())).then_some(given_up.why)
    })
}

/// The start has no last good template to fall back on.
fn find_start_obstacle(observed: &ObservedCluster, cluster: &ValidatedCluster) -> Option<String> {
    let old_agent = cluster.choices.own_agent_revision.filter(|it| !it.is_supported());
    let refusal = old_agent.map(|it| SpecRefusal::OwnAgentTooOld(it).to_string());
    if let Some(why) = refusal.or_else(|| cluster.pod_template_refusal.clone()) {
        return Some(format!("the start would be refused: {why}"));
    }
    let wanted = image_in_pod_template(&observed.cluster).unwrap_or_else(|| cluster.image.clone());
    let good = image_of(&observed.objects.last_good_pod()?.containers, names::CONTAINER)?;
    // An unfinished roll-out goes on, because the primary may already serve with its image.
    let set = observed.objects.stateful_set.as_ref();
    let in_force =
        set.and_then(|set| image_of(&set.spec.template.spec.as_ref()?.containers, names::CONTAINER));
    let allowed = [Some(&good), in_force.as_ref(), cluster.spec.update.accept_collation_change_of.as_ref()];
    (!allowed.contains(&Some(&wanted))).then(|| {
        format!(
            "the start could not go back if the members refuse the image {wanted}; keep {good} until they are ready \
             again, or, if that is gone, accept the new one in spec.update.acceptCollationChangeOf"
        )
    })
}

/// Drops the stored templates of a stopped cluster whose agent is too old, so that no rollback returns that agent.
/// Call it after the validation, which notes their image in the choices.
pub fn forget_old_templates(observed: &mut ObservedCluster, defaults: &Defaults) {
    if EarlierChoices::new(observed, defaults).is_stopped_with_old_agent()
        && let Some(data) = observed.objects.templates.as_mut().and_then(|map| map.data.as_mut())
    {
        data.retain(|key, _| !is_memory_key(key));
    }
}

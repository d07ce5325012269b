//! Holds a cluster whose agent is older than the last release (decision 41).
//!
//! Nothing is built for such a cluster, as for a refused spec. Its members only stop, all at once. The next start
//! has the current agent, so that old and new agents never meet.

use super::choices::EarlierChoices;
use crate::{
    config::Defaults,
    dereference::{
        ObservedCluster, choices::Choices, major_upgrade::UpgradeStage, template_memory::is_memory_key,
    },
};

#[derive(Clone, Debug)]
pub struct Hold {
    /// The choices that stay in force.
    pub choices: Box<Choices>,
    /// The operation that the old agent must finish, because the current one could not continue it.
    pub unfinished: Option<&'static str>,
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
        Some(Self { choices: Box::new(choices.clone()), unfinished, stops })
    }
}

/// Drops the stored templates of a stopped cluster whose agent is too old, so that no rollback returns that agent.
pub fn forget_old_templates(observed: &mut ObservedCluster, defaults: &Defaults) {
    let EarlierChoices { choices, hold, .. } = EarlierChoices::new(observed, defaults);
    if hold.is_none()
        && choices.is_some_and(|it| !it.oldest_agent().is_supported())
        && let Some(data) = observed.objects.templates.as_mut().and_then(|map| map.data.as_mut())
    {
        data.retain(|key, _| !is_memory_key(key));
    }
}

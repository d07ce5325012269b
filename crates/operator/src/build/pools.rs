//! Chooses the pod template of every pool, and builds the objects that only `spec.pools` has.
//!
//! Each pool has its own last good template. If a member that can lead fails with a change, all pools keep
//! theirs, because the change may be one that they share, such as the image (K12).

use std::collections::BTreeMap;

use api::names::labels;
use k8s_openapi::api::{apps::v1::StatefulSet, policy::v1::PodDisruptionBudget};

use super::{
    disruption_budget,
    new_image::mark_if_new,
    plan::{
        ClusterPlan, missing_pods,
        targets::{Target, Targets},
        template::{self, ActiveTemplate},
    },
    pod, stateful_set,
};
use crate::{
    dereference::{
        ObservedCluster, pod_spec,
        pool_facts::{PoolFacts, PoolState},
        pool_id::PoolId,
        references::PodRequirement,
        template_memory::TemplateMemory,
    },
    validate::{cluster::ValidatedCluster, pool::ValidatedPool},
};

pub(super) mod good_settings;
mod served_image;

#[derive(Clone, Debug)]
pub struct DesiredPool {
    pub stateful_set: StatefulSet,
    /// `None` for spares, which share the budget of the default pool.
    pub disruption_budget: Option<PodDisruptionBudget>,
}

#[derive(Clone, Debug)]
pub(super) struct PoolTemplates {
    default: ActiveTemplate,
    named: BTreeMap<PoolId, ActiveTemplate>,
}

impl PoolTemplates {
    pub(super) fn decide(observed: &ObservedCluster, cluster: &ValidatedCluster) -> Self {
        let (facts, memory) = (&observed.facts, observed.objects.template_memory());
        let kept = template::keep_last_good(&memory).filter(|_| cluster.pod_template_refusal.is_some());
        let default = kept.unwrap_or_else(|| {
            let wanted = pod::template(cluster, &cluster.default_pool());
            let pool = facts.default_pool();
            let recovered = template::recover_memory(observed, &pool, &wanted)
                .filter(|_| !cluster.choices.is_agent_unproved);
            let mut memory = recovered.unwrap_or_else(|| memory.clone());
            served_image::keep(observed, &wanted, &mut memory);
            template::decide_template(facts, &pool, wanted, &memory)
        });
        let named =
            facts.pools.iter().filter_map(|it| Some((it.id.clone(), decide_named(observed, cluster, it)?)));
        let mut all = Self { default, named: named.collect() };
        let is_old =
            |id: &PoolId| facts.pools.iter().any(|it| it.id == *id && observed.keeps_old_template(it));
        let current = all.named.iter_mut().filter(|(id, _)| !is_old(id)).map(|(_, active)| active);
        for active in current.chain([&mut all.default]) {
            // A new pool clones the data of the default pool.
            let last_good = active.memory.last_good.as_ref().or(memory.last_good.as_ref());
            mark_if_new(&mut active.template, last_good, cluster.choices.proved_image.as_deref());
        }
        // Stopping a pool of spares frees the others from its failure. Stopping the cluster does not.
        let is_halted = |pool: &PoolFacts| {
            (pool.instances > 0 || cluster.spec.instances == 0)
                && all.iter().any(|(id, it)| *id == pool.id && it.halted.is_some())
        };
        if facts.electable_pools().iter().any(is_halted) { all.with_last_good(|_| true) } else { all }
    }

    /// Each chosen pool that has a last good template uses it.
    pub(super) fn with_last_good(&self, is_chosen: impl Fn(&PoolId) -> bool) -> Self {
        let last_good = |id: &PoolId, active: &ActiveTemplate| match template::keep_last_good(&active.memory)
            .filter(|_| is_chosen(id))
        {
            Some(good) => ActiveTemplate { halted: active.halted.clone(), ..good },
            None => active.clone(),
        };
        let named = self.named.iter().map(|(id, active)| (id.clone(), last_good(id, active)));
        Self { default: last_good(&PoolId::Default, &self.default), named: named.collect() }
    }

    fn iter(&self) -> impl Iterator<Item = (&PoolId, &ActiveTemplate)> {
        static DEFAULT: PoolId = PoolId::Default;
        [(&DEFAULT, &self.default)].into_iter().chain(&self.named)
    }

    pub(super) fn halted(&self) -> Option<String> {
        self.iter().find_map(|(_, active)| active.halted.clone())
    }

    pub(super) fn targets(&self) -> Targets {
        let target = |active: &ActiveTemplate| Target {
            hash: active.hash.clone(),
            given_up: active.memory.given_up.as_ref().map(|given_up| given_up.hash.clone()),
            requirements: PodRequirement::all_of(&active.template),
            memory_limit: active.template.spec.as_ref().and_then(pod_spec::memory_limit),
        };
        Targets(self.iter().map(|(id, active)| (id.clone(), target(active))).collect())
    }

    /// The entries for the ConfigMap `<cluster>-template`.
    pub(super) fn to_data(&self) -> BTreeMap<String, String> {
        let mut data = BTreeMap::new();
        for (id, active) in self.iter() {
            data.extend(
                active.memory.to_data().into_iter().map(|(key, value)| (id.key_prefix() + &key, value)),
            );
        }
        data
    }

    pub(super) fn default_stateful_set(
        &self,
        observed: &ObservedCluster,
        cluster: &ValidatedCluster,
        plan: &ClusterPlan,
    ) -> StatefulSet {
        let set = stateful_set::build(
            cluster,
            &cluster.default_pool(),
            plan.replicas,
            self.default.template.clone(),
        );
        with_retry(set, observed, &observed.facts.default_pool())
    }

    pub(super) fn desired_pools(
        &self,
        observed: &ObservedCluster,
        cluster: &ValidatedCluster,
        plan: &ClusterPlan,
    ) -> BTreeMap<PoolId, DesiredPool> {
        let build = |pool: &PoolFacts| {
            let (active, replicas) = (self.named.get(&pool.id)?, *plan.pool_replicas.get(&pool.id)?);
            let existing = observed.objects.stateful_set_of(&pool.id);
            // Pods without a StatefulSet need one, even if only to end them.
            let exists = existing.is_some() || observed.facts.all_members().any(|(_, it)| it.pool == pool.id);
            let is_wanted = pool.state == PoolState::Wanted && pool.taken.is_none();
            if plan.finished_pools.contains(&pool.id) || !(exists || is_wanted || replicas > 0) {
                return None;
            }
            let mut set =
                stateful_set::build(cluster, &values_of(cluster, pool), replicas, active.template.clone());
            if let Some(existing) = existing.filter(|_| pool.is_leaving()) {
                set.spec.volume_claim_templates.clone_from(&existing.spec.volume_claim_templates);
            }
            let disruption_budget = pool.is_passive().then(|| disruption_budget::of_pool(cluster, pool));
            Some((
                pool.id.clone(),
                DesiredPool { stateful_set: with_retry(set, observed, pool), disruption_budget },
            ))
        };
        observed.facts.pools.iter().filter_map(build).collect()
    }
}

/// Returns `None` if the pool has no template yet and `spec.podTemplate` is refused.
fn decide_named(
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    pool: &PoolFacts,
) -> Option<ActiveTemplate> {
    // A stopped pool may still have the template of an agent that is too old.
    let may_be_old = cluster.choices.is_agent_unproved && pool.replicas == Some(0);
    let in_force = observed.objects.stateful_set_of(&pool.id).filter(|_| !may_be_old);
    let in_force = in_force.map(|set| template::keep(set.spec.template.clone(), TemplateMemory::default()));
    let memory = served_image::usable_memory(observed, pool);
    if (pool.is_leaving() || observed.keeps_old_template(pool)) && in_force.is_some() {
        in_force
    } else if cluster.pod_template_refusal.is_some() {
        template::keep_last_good(&memory).or(in_force)
    } else {
        let wanted = pod::template(cluster, &values_of(cluster, pool));
        let recovered = template::recover_memory(observed, pool, &wanted).filter(|_| !may_be_old);
        let mut memory = recovered.unwrap_or(memory);
        if !pool.is_passive() {
            served_image::keep(observed, &wanted, &mut memory);
        }
        Some(template::decide_template(&observed.facts, pool, wanted, &memory))
    }
}

/// The spec no longer describes a pool that is leaving, so such a pool gets the cluster's values.
fn values_of(cluster: &ValidatedCluster, pool: &PoolFacts) -> ValidatedPool {
    let in_spec = cluster.pools.iter().find(|it| it.id == pool.id && !pool.is_leaving()).cloned();
    in_spec.unwrap_or_else(|| ValidatedPool {
        id: pool.id.clone(),
        role: pool.role,
        ..cluster.default_pool()
    })
}

fn with_retry(mut set: StatefulSet, observed: &ObservedCluster, pool: &PoolFacts) -> StatefulSet {
    if let Some(value) = missing_pods::retry_annotation(&observed.facts, pool, observed.now) {
        set.metadata.annotations.get_or_insert_default().insert(labels::ASKED_FOR.to_owned(), value);
    }
    set
}

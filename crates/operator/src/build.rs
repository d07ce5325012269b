//! Step 3 of a reconciliation: decides what happens next to the members, and builds all desired objects.
//! Makes no API calls.
//!
//! There is one file for each kind of object. Builders create objects from scratch instead of editing what
//! the API server returned. Fields that the operator does not manage stay `None`, because server-side apply
//! takes ownership of every field that is sent. `tests/reconciliation/build.rs` has snapshots of the objects
//! that a minimal PostgresCluster produces.

use std::collections::{BTreeMap, BTreeSet};

use api::{CommonMetadata, MemberSettings};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::ConfigMap};

use crate::{
    dereference::{ObservedCluster, claims, pool_id::PoolId},
    validate::{Validation, cluster::ValidatedCluster},
};

mod async_mode;
pub mod backup;
pub mod certificates;
pub mod config_map;
pub mod disruption_budget;
pub(crate) mod logical_slots;
pub mod major_upgrade;
pub mod metadata;
pub mod network_policy;
mod new_image;
pub mod objects;
pub mod original;
pub mod plan;
pub mod pod;
pub mod pools;
pub mod proxy;
pub mod rbac;
pub mod repository;
pub mod requests;
pub mod resize;
pub mod routes;
pub mod secrets;
pub mod services;
pub mod stateful_set;
pub mod volume_note;

use certificates::CertificateError;
use network_policy::OperatorPods;
use objects::DesiredObjects;
use plan::{ClusterPlan, RequestedSteps, actions::Progress};
use pools::{DesiredPool, PoolTemplates};
use requests::replace_volumes::VolumeReplacement;

#[derive(Debug)]
pub struct DesiredCluster {
    pub cluster: ValidatedCluster,
    pub members: DesiredMembers,
    templates: PoolTemplates,
    /// All objects that do not depend on the pod template.
    pub objects: Result<DesiredObjects, CertificateError>,
}

/// The next step for the members, and the objects that depend on that step.
#[derive(Clone, Debug)]
pub struct DesiredMembers {
    pub plan: ClusterPlan,
    /// The plan's progress, and what the mode `async` waits for.
    pub progress: Progress,
    /// Why the spec's pod template was rolled back, if it was.
    pub halted: Option<String>,
    /// Why the mode `async` cannot take effect until a user acts.
    pub mode_refusal: Option<&'static str>,
    /// The StatefulSet of the default pool.
    pub stateful_set: StatefulSet,
    pub pools: BTreeMap<PoolId, DesiredPool>,
    /// The ConfigMap that stores earlier pod templates, and the values that the operator chose for omitted
    /// fields of the spec.
    pub templates: ConfigMap,
    pub settings: MemberSettings,
    pub volumes: VolumeReplacement,
    pub upgrade: Option<major_upgrade::UpgradePlan>,
}

impl DesiredCluster {
    /// Replaces `members` if the API server refuses the new pod templates of some pools (K22). These keep the
    /// last template with which all their members were ready. So do all pools if a refused one can lead.
    pub fn members_after_refusal(
        &self,
        observed: &ObservedCluster,
        refused: &BTreeSet<PoolId>,
    ) -> DesiredMembers {
        let can_lead = observed.facts.electable_pools().iter().any(|pool| refused.contains(&pool.id));
        // A change of `spec.commonMetadata` may be the cause, so the templates keep the entries that they have.
        let mut cluster = self.cluster.clone();
        let set = refused.first().and_then(|pool| observed.objects.stateful_set_of(pool));
        if let Some(claim) = set.and_then(claims::claim_template) {
            cluster.spec.common_metadata = CommonMetadata::found_in(&claim.metadata);
        }
        build_members(
            observed,
            &cluster,
            &self.templates.with_last_good(|id| can_lead || refused.contains(id)),
        )
    }
}

/// Returns `None` if the spec is invalid or the cluster is held. The operator then builds nothing, but it still
/// empties stale EndpointSlices, renews certificates and reports the cluster's status.
pub fn build(
    observed: &ObservedCluster,
    validation: &Validation,
    operator_pods: &OperatorPods,
) -> Option<DesiredCluster> {
    let cluster = validation.cluster.as_ref().ok().filter(|_| validation.hold.is_none())?;
    let templates = PoolTemplates::decide(observed, cluster);
    let members = build_members(observed, cluster, &templates);
    let objects = objects::build_objects(observed, cluster, &members.plan, operator_pods);
    Some(DesiredCluster { cluster: cluster.clone(), members, templates, objects })
}

fn build_members(
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    templates: &PoolTemplates,
) -> DesiredMembers {
    let targets = templates.targets();
    let volumes = VolumeReplacement::decide(observed, cluster, &targets);
    let requested = RequestedSteps {
        new_volume: volumes.verdict.as_ref().and_then(|verdict| verdict.step.clone()),
        reclone: requests::reclone::decide(observed, Some(cluster)).and_then(|verdict| verdict.step),
        promote: requests::promote::decide(observed, Some(cluster)).and_then(|verdict| verdict.step),
        switchover: requests::switchover::decide(observed, Some(cluster)).and_then(|verdict| verdict.step),
    };
    let plan = plan::make_plan(&observed.facts, &targets, &requested);
    let mut members = DesiredMembers {
        progress: logical_slots::progress(observed, &plan),
        mode_refusal: None,
        halted: templates.halted(),
        stateful_set: templates.default_stateful_set(observed, cluster, &plan),
        pools: templates.desired_pools(observed, cluster, &plan),
        templates: volumes.templates(cluster, templates.to_data()),
        // Pass no IP families. They are known only after the Services exist, so `crate::apply` adds them.
        settings: MemberSettings {
            report_usage: volumes.needs_usage,
            original: original::describe(observed),
            site_order: crate::site::requests::order(observed, Some(cluster)),
            site_removal: crate::site::departure::find_pending(observed).map(|pending| pending.removal),
            ..config_map::member_settings(cluster, &plan.instructions, &[])
        },
        plan,
        volumes,
        upgrade: None,
    };
    // A member without a copy of the remaining slots must get one too.
    members.settings.logical_replication |= logical_slots::name_remaining(&observed.cluster).is_some();
    pod::extension_images::hold_back(observed, &mut members.settings);
    pools::good_settings::hold_back(observed, cluster, templates, &mut members);
    async_mode::hold_back(observed, &mut members);
    major_upgrade::decide(observed, cluster, &mut members);
    members
}

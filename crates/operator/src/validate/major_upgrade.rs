//! Chooses, keeps and forgets the target of a major upgrade.
//!
//! A leader may commit at any moment while pods have the container `next`. So a target stays until that
//! container is gone, whatever the spec says meanwhile.
//!
//! A CEL rule cannot check that accepted risks belong to the present upgrade, because it sees no annotations.

use api::{PostgresCluster, PostgresClusterSpec, names};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kube::ResourceExt as _;

use super::{
    choices::{EarlierChoices, missing_image},
    cluster::ValidatedCluster,
    image_update::ImageUpdate,
    refusal::SpecRefusal,
};
use crate::{
    config::Defaults,
    dereference::{
        ObservedCluster,
        choices::Choices,
        major_upgrade::{ObservedUpgrade, UpgradeStage, UpgradeTarget},
    },
};

/// Follows the record's commit, and forgets a target that nothing depends on any more.
pub(super) fn advance(choices: &mut Choices, observed: &ObservedCluster) {
    let Some(upgrade) = &observed.facts.upgrade else { return };
    choices.upgrade = Some(upgrade.target.clone());
    if upgrade.stage.is_committed() {
        choices.commit_upgrade();
    }
    if is_over(observed, upgrade) {
        choices.upgrade = None;
    }
}

fn is_over(observed: &ObservedCluster, ObservedUpgrade { target, stage, .. }: &ObservedUpgrade) -> bool {
    let spec = &observed.cluster.spec;
    let is_next_gone =
        observed.pods_with_next(target).is_empty() && observed.sets_with_next(target).is_empty();
    match stage {
        UpgradeStage::Pending => {
            is_next_gone
                && target.request(spec).is_none()
                && !is_half_cancelled(spec, target)
                && observed.objects.known_record().is_some_and(|record| record.upgrade.is_none())
        }
        // The roll-out of a further upgrade replaces `next` anyway.
        UpgradeStage::RemovingNext => {
            (is_next_gone || spec.upgrade_from(target.to).is_some())
                && !target.is_undone_by(spec)
                && observed.pods_left_behind(target).is_empty()
                && !observed.facts.pools.iter().any(|pool| observed.keeps_old_template(pool))
        }
        _ => false,
    }
}

fn is_half_cancelled(spec: &PostgresClusterSpec, target: &UpgradeTarget) -> bool {
    spec.version.is_none_or(|version| version == target.from) && spec.image.as_ref() == Some(&target.image)
}

/// Returns the earlier choices with the target that applies now, or `None` for a cluster without data.
pub(super) fn with_target(
    spec: &PostgresClusterSpec,
    earlier: &EarlierChoices,
    defaults: &Defaults,
) -> Result<Option<Choices>, SpecRefusal> {
    let Some(choices) = &earlier.choices else { return Ok(None) };
    if let Some(target) = choices.pending_upgrade().filter(|target| is_half_cancelled(spec, target)) {
        return Err(SpecRefusal::ImageOfCancelledUpgrade { to: target.to, old: target.from_image.clone() });
    }
    let (from, stored) = (choices.version, choices.upgrade.as_ref());
    let wanted = spec.upgrade_from(from).map(|major| major.to);
    let Some(to) = wanted.filter(|to| stored.is_none_or(|stored| stored.to == *to)) else {
        return Ok(Some(choices.clone()));
    };
    let from_image = stored.map(|it| &it.from_image).or(earlier.working_image.as_ref());
    let from_image = from_image.ok_or(SpecRefusal::UpgradeOfUnknownImage { from })?.clone();
    let kept =
        stored.filter(|it| it.is_default_image && earlier.update != ImageUpdate::All).map(|it| &it.image);
    let image = spec.image.as_ref().or(kept).or(defaults.images.get(&to));
    let image = image.ok_or_else(|| missing_image(to, defaults))?.clone();
    if image == from_image {
        return Err(SpecRefusal::UpgradeToSameImage { image, from, to });
    }
    let target = UpgradeTarget { from, from_image, to, image, is_default_image: spec.image.is_none() };
    Ok(Some(Choices { upgrade: Some(target), ..choices.clone() }))
}

/// A side-car may have the name `next` as long as no upgrade is asked for.
pub(super) fn check_container_name(
    spec: &PostgresClusterSpec,
    choices: &Choices,
    template: Option<&PodTemplateSpec>,
) -> Result<(), SpecRefusal> {
    let pod =
        template.and_then(|it| it.spec.as_ref()).filter(|_| spec.upgrade_from(choices.version).is_some());
    let mut containers =
        pod.into_iter().flat_map(|it| it.containers.iter().chain(it.init_containers.iter().flatten()));
    if containers.any(|it| it.name == names::NEXT_CONTAINER) {
        return Err(SpecRefusal::PodTemplateField {
            field: "during a major upgrade, the container name next",
        });
    }
    Ok(())
}

/// A GitOps tool sets `version` back, but leaves the fields that only the plugin has written.
pub(super) fn check_accepted_risks(
    cluster: &PostgresCluster,
    earlier: &EarlierChoices,
) -> Result<(), SpecRefusal> {
    let without_target = earlier.choices.as_ref().filter(|it| it.upgrade.is_none());
    let Some(major) = without_target.and_then(|it| cluster.spec.upgrade_from(it.version)) else {
        return Ok(());
    };
    let written_in = cluster.annotations().get(names::labels::UPGRADE_GENERATION);
    if written_in.is_none_or(|it| it.parse().ok() >= cluster.metadata.generation) {
        return Ok(());
    }
    let risks = [
        (major.without_backup, "withoutBackup"),
        (major.accept_collation_change, "acceptCollationChange"),
        (!major.trust_roles.is_empty(), "trustRoles"),
    ];
    let accepted = risks.into_iter().find(|(is_accepted, _)| *is_accepted);
    accepted.map_or(Ok(()), |(_, field)| Err(SpecRefusal::RiskOfEarlierUpgrade { field }))
}

/// Once the leader has the container `next`, it is taking that away which would need a switchover.
pub(super) fn endangers_slots(observed: &ObservedCluster, choices: &Choices) -> bool {
    let Some(target) = choices.pending_upgrade() else { return false };
    let cluster = &observed.cluster;
    let may_have_slots = match cluster.status.as_ref().and_then(|it| it.leader.logical_slots.as_ref()) {
        Some(slots) => slots.iter().any(|slot| slot.ends_with_leader && slot.lost.is_none()),
        None => cluster.spec.logical_replication.enabled && target.from < 17,
    };
    let leader_lacks_next = observed.present_leader().is_some_and(|leader| {
        observed.pods_with_next(target).iter().all(|pod| pod.metadata.uid.as_ref() != Some(&leader.uid))
    });
    may_have_slots && (leader_lacks_next || observed.sets_with_next(target).is_empty())
}

impl ValidatedCluster {
    /// The upgrade for which pods should have the container `next` now.
    pub fn upgrade_to_prepare(&self) -> Option<&UpgradeTarget> {
        let target = self.choices.pending_upgrade().filter(|target| target.request(&self.spec).is_some());
        target.filter(|_| !self.upgrade_endangers_slots)
    }

    /// Says that a cancellation came after the commit. The rest of the spec still applies.
    pub fn late_cancellation(&self) -> Option<String> {
        let committed = self.choices.upgrade.as_ref().filter(|target| target.to == self.choices.version);
        let UpgradeTarget { to, image, .. } = committed.filter(|target| target.is_undone_by(&self.spec))?;
        let and_image = self.spec.image.as_ref().map_or_default(|_| format!(" and image: {image}"));
        Some(format!(
            "version: the data is already upgraded to PostgreSQL {to}, and only a restore leads back; write version: {to}{and_image}"
        ))
    }
}

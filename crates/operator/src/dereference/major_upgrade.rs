//! The stored target of a major upgrade, and how far the upgrade has come.
//!
//! Members can write the record and the status. So these only say *when* the stored target takes effect, and
//! never name a version or an image for the pods (K24).

use std::time::Duration;

use api::{
    PoolRole, PostgresClusterSpec,
    health::{Kind, Reason},
    major_upgrade::{MajorUpgrade, UpgradeStep},
    names::{self, labels},
    settings::Replay,
};
use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{Pod, PodSpec},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::{
    ObservedCluster,
    choices::Choices,
    facts::{MemberFacts, template_hash},
    obstacle::PodObstacle,
    pool_facts::PoolFacts,
};
use crate::digest::short_digest;

/// A leader that is unready for this much longer than `maxPause` is broken, and may need a change of the spec.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

/// Stored in [`Choices`] and in the claims' note, from the user's edit until no pod has the container `next`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeTarget {
    pub from: i32,
    /// The image that serves until the commit. The spec no longer names it.
    pub from_image: String,
    pub to: i32,
    pub image: String,
    /// Whether `image` is the operator's choice.
    pub is_default_image: bool,
}

impl UpgradeTarget {
    /// `update.major`, unless the user has cancelled this upgrade.
    pub fn request<'a>(&self, spec: &'a PostgresClusterSpec) -> Option<&'a MajorUpgrade> {
        spec.upgrade_from(self.from).filter(|major| major.to == self.to)
    }

    /// Whether the spec names the old version or its image.
    pub fn is_undone_by(&self, spec: &PostgresClusterSpec) -> bool {
        spec.version.is_some_and(|version| version < self.to) || spec.image.as_ref() == Some(&self.from_image)
    }

    /// The hash of a template with `next` is the hash that it will have without, followed by this. So step 6
    /// needs no spec, and patched pods can count as current (decision 97).
    pub fn hash_suffix(&self) -> String {
        format!("+{}", short_digest(&format!("{} {} {}", self.to, self.from_image, self.image)))
    }

    /// Whether a pod or template has the container `next` for this major version.
    fn is_label_of(&self, metadata: Option<&ObjectMeta>) -> bool {
        metadata.and_then(|it| it.labels.as_ref()?.get(labels::NEXT)) == Some(&self.to.to_string())
    }

    fn is_old_image_of(&self, pod: Option<&PodSpec>) -> bool {
        image_in(pod, names::CONTAINER) == Some(&self.from_image)
    }
}

/// Removes [`UpgradeTarget::hash_suffix`].
pub fn hash_without_next(hash: &str) -> &str {
    hash.split_once('+').map_or(hash, |(plain, _)| plain)
}

pub fn image_in<'a>(pod: Option<&'a PodSpec>, container: &str) -> Option<&'a String> {
    pod?.containers.iter().find(|it| it.name == container)?.image.as_ref()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UpgradeStage {
    /// No attempt runs.
    Pending,
    /// Steps 2 to 5.
    Converting,
    /// The leader has given its attempt up, and starts the old version again.
    Resuming,
    /// The record has the commit, and the new version has not served yet.
    Starting,
    Analysing,
    /// A roll-out would interrupt the first full backup.
    BackingUp,
    RemovingNext,
}

impl UpgradeStage {
    pub fn is_committed(self) -> bool {
        self >= Self::Starting
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedUpgrade {
    pub target: UpgradeTarget,
    pub stage: UpgradeStage,
    /// Whether other changes wait: from step 2 until the images are patched or the attempt ends.
    pub holds_changes: bool,
}

/// Fills in `facts.upgrade`, and corrects the facts about members that the commit has changed.
pub(super) fn observe(observed: &mut ObservedCluster) {
    let stored = observed.objects.templates.as_ref().and_then(Choices::from_config_map);
    let is_stored_behind = stored.as_ref().is_some_and(|it| it.pending_upgrade().is_some());
    let noted = || observed.volume_note().map(|note| (note.version, note.upgrade));
    let Some((version, Some(target))) = stored.map(|it| (Some(it.version), it.upgrade)).or_else(noted) else {
        return;
    };
    let upgraded = observed.objects.known_record().and_then(|record| record.upgraded.as_ref());
    let (stage, holds_changes) =
        if version == Some(target.to) || upgraded.is_some_and(|it| i32::from(it.major) == target.to) {
            let stage = stage_after_commit(observed, &target);
            correct_members(observed, &target, stage);
            let is_patched =
                observed.sets_with_next(&target).is_empty() && observed.unpatched_pods(&target).is_empty();
            (stage, is_stored_behind || !is_patched)
        } else {
            let stage = stage_before_commit(observed, &target);
            (stage, stage == UpgradeStage::Converting)
        };
    observed.facts.upgrade = Some(ObservedUpgrade { target, stage, holds_changes });
}

fn stage_before_commit(observed: &ObservedCluster, target: &UpgradeTarget) -> UpgradeStage {
    let ObservedCluster { cluster, objects, facts, .. } = observed;
    let Some((record, leader)) = objects.known_record().zip(observed.present_leader()) else {
        return UpgradeStage::Pending;
    };
    let recorded = record.upgrade.as_ref().map(|it| Duration::from_millis(it.max_pause_millis));
    let max_pause = recorded.or_else(|| Some(cluster.spec.update.major.as_ref()?.max_pause.as_std()));
    let is_overdue = leader.unready_for > max_pause.unwrap_or_default() + OVERDUE_AFTER;
    if !leader.ready && (is_overdue || leader.obstacle.is_some()) {
        return UpgradeStage::Pending;
    }
    let is_restarting = cluster.status.as_ref().is_some_and(|status| {
        status.leader.master.as_ref() == facts.leadership.leader()
            && !(facts.leadership.accepts_writes()
                && status.leader.epoch == i64::try_from(record.epoch.0).ok())
    });
    if record.upgrade.is_some() {
        UpgradeStage::Converting
    } else if is_restarting && observed.reported_step(target) == Some(UpgradeStep::Converting) {
        UpgradeStage::Resuming
    } else {
        UpgradeStage::Pending
    }
}

fn stage_after_commit(observed: &ObservedCluster, target: &UpgradeTarget) -> UpgradeStage {
    let status = observed.cluster.status.as_ref();
    let is_analysed = status.and_then(|it| it.leader.upgrade_report.as_ref()?.finished) == Some(target.to);
    let awaits_backup = observed
        .cluster
        .condition(Kind::BackupHealthy)
        .is_some_and(|it| it.reason == Reason::FirstBackup || it.reason == Reason::Unknown);
    match observed.reported_step(target) {
        // The conditions beside an earlier step may be from before the commit.
        Some(UpgradeStep::Done) if !awaits_backup => UpgradeStage::RemovingNext,
        Some(UpgradeStep::Done) => UpgradeStage::BackingUp,
        step if step != Some(UpgradeStep::Finishing) && !observed.facts.leadership.accepts_writes() => {
            UpgradeStage::Starting
        }
        _ if is_analysed => UpgradeStage::BackingUp,
        _ => UpgradeStage::Analysing,
    }
}

/// The container `next` alone outdates no pod before the last stage. A pod of the old version without it is
/// broken, so the plan replaces it without waiting for other members.
fn correct_members(observed: &mut ObservedCluster, target: &UpgradeTarget, stage: UpgradeStage) {
    let old = observed.pods_left_behind(target);
    for (pod, member) in observed.facts.members.iter_mut().chain(&mut observed.facts.passive) {
        if stage < UpgradeStage::RemovingNext {
            member.hash = member.hash.as_deref().map(|hash| hash_without_next(hash).to_owned());
        }
        if old.contains(pod) && !member.is_held && !member.ready && !member.terminating {
            let why =
                format!("it has PostgreSQL {}, and the cluster was upgraded to {}", target.from, target.to);
            member.obstacle = Some(PodObstacle::Template(why));
        }
    }
}

impl ObservedCluster {
    /// The step in the present status.
    pub fn reported_step(&self, target: &UpgradeTarget) -> Option<UpgradeStep> {
        self.cluster
            .status
            .as_ref()?
            .operator
            .upgrade
            .as_ref()
            .filter(|it| it.to == target.to)
            .map(|it| it.step)
    }

    /// The leader, while the pod that the record names exists and stays.
    pub fn present_leader(&self) -> Option<&MemberFacts> {
        let leader = self.objects.known_record()?.leader.as_ref()?;
        self.facts.members.get(&leader.name.0).filter(|it| it.uid == leader.pod_uid && !it.terminating)
    }

    pub fn sets_with_next(&self, target: &UpgradeTarget) -> Vec<&StatefulSet> {
        let sets = self.objects.stateful_set.iter().chain(self.objects.pools.stateful_sets.values());
        sets.filter(|set| target.is_label_of(set.spec.template.metadata.as_ref())).collect()
    }

    /// Omits terminating pods, in which the kubelet starts nothing.
    pub fn pods_with_next(&self, target: &UpgradeTarget) -> Vec<&Pod> {
        let staying = self.objects.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        staying.filter(|pod| target.is_label_of(Some(&pod.metadata))).collect()
    }

    pub fn unpatched_pods(&self, target: &UpgradeTarget) -> Vec<&Pod> {
        let mut pods = self.pods_with_next(target);
        pods.retain(|pod| {
            let pod = pod.spec.as_ref();
            image_in(pod, names::NEXT_CONTAINER)
                .is_some_and(|new| Some(new) != image_in(pod, names::CONTAINER))
        });
        pods
    }

    /// The names of the pods that have the old version and no `next`.
    pub fn pods_left_behind(&self, target: &UpgradeTarget) -> Vec<String> {
        // A webhook may have changed the image's name. The report may be about an earlier pod, though.
        let reports_old_version = |pod: &Pod| {
            let name = pod.name_any();
            let set = self.objects.stateful_set_of(&self.facts.member(&name)?.pool)?;
            let reported = self.cluster.status.as_ref()?.leader.members.iter().find(|it| it.name == name)?;
            let is_current =
                template_hash(Some(&pod.metadata)) == template_hash(set.spec.template.metadata.as_ref());
            Some(!is_current && reported.version.as_ref()?.starts_with(&target.from.to_string()))
        };
        let pods = self.objects.pods.iter();
        pods.filter(|pod| {
            pod.metadata.deletion_timestamp.is_none() && !target.is_label_of(Some(&pod.metadata))
        })
        .filter(|pod| target.is_old_image_of(pod.spec.as_ref()) || reports_old_version(pod) == Some(true))
        .map(Pod::name_any)
        .collect()
    }

    pub fn has_held_shadow(&self, pool: &PoolFacts) -> bool {
        pool.role == Some(PoolRole::Delayed)
            && (pool.replay != Replay::Delayed
                || self.facts.passive.values().any(|it| it.pool == pool.id && it.is_held))
    }

    /// Whether the pool's shadows stay on the old version after the commit, because a user may be reading them.
    pub fn keeps_old_template(&self, pool: &PoolFacts) -> bool {
        let pod = self.objects.stateful_set_of(&pool.id).and_then(|set| set.spec.template.spec.as_ref());
        self.facts.upgrade.as_ref().is_some_and(|upgrade| {
            upgrade.stage.is_committed() && upgrade.target.is_old_image_of(pod) && self.has_held_shadow(pool)
        })
    }
}

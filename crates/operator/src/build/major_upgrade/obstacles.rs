//! The obstacles to a major upgrade that the operator sees. The leader finds those in the data.

use api::{
    ImagePullPolicy,
    health::Kind,
    major_upgrade::{MajorUpgrade, ObstacleCode as Code, UpgradeObstacle},
    names::{self, labels},
};

use crate::{
    build::{DesiredMembers, logical_slots::name_slots},
    dereference::{ObservedCluster, facts::template_hash, major_upgrade::UpgradeTarget},
    validate::cluster::ValidatedCluster,
};

/// What keeps pods from getting the container `next` or the rest of the spec, so that the leader cannot even check.
///
/// The commit forgets the last good templates. A change that they keep away would then return without a rollback.
pub(super) fn of_roll_out(
    cluster: &ValidatedCluster,
    members: &DesiredMembers,
    target: &UpgradeTarget,
) -> Vec<UpgradeObstacle> {
    let hash = template_hash(members.stateful_set.spec.template.metadata.as_ref()).unwrap_or_default();
    let lacks_next = cluster.upgrade_to_prepare().is_some() && !hash.ends_with(&target.hash_suffix());
    let mut found = those_that_apply([
        (cluster.spec.paused, Code::Paused, "spec.paused is set; remove it"),
        (cluster.spec.instances == 0, Code::Paused, "spec.instances is 0; start the cluster"),
        (
            lacks_next && members.halted.is_none(),
            Code::PodSettings,
            "pods with the container next are refused; the condition SpecValid says why",
        ),
        (
            !lacks_next && cluster.pod_template_refusal.is_some(),
            Code::PodSettings,
            "podTemplate is refused; correct what the condition SpecValid names",
        ),
    ]);
    found.extend(members.halted.as_ref().map(|why| {
        let message = format!(
            "a change of the pods was taken back: {why}; correct or undo it, as the condition RollOutHalted says"
        );
        UpgradeObstacle::new(Code::PodSettings, message)
    }));
    found
}

pub(super) fn of_slots(observed: &ObservedCluster, cluster: &ValidatedCluster) -> Option<UpgradeObstacle> {
    cluster.upgrade_endangers_slots.then(|| {
        let Some(slots) = name_slots(observed.cluster.logical_slots().iter().filter(|it| it.lost.is_none()))
        else {
            let message =
                "the leader has not reported its logical slots yet; if this lasts, see status.members";
            return UpgradeObstacle::new(Code::Member, message);
        };
        let message = format!(
            "before PostgreSQL 17, neither an upgrade nor the switchover of its check keeps {slots}; \
             let each consumer catch up, drop its slot, and create that again afterwards, which loses the \
             changes in between; so stop writes for that time, or let the consumer copy its tables again"
        );
        UpgradeObstacle::new(Code::LogicalReplication, message)
    })
}

/// A fault also holds up the roll-out of the container `next`.
pub(super) fn of_volumes(observed: &ObservedCluster) -> impl Iterator<Item = UpgradeObstacle> {
    let faults = &observed.facts.faults;
    faults.all.iter().filter_map(|it| faults.describe(&it.member)).map(|fault| {
        UpgradeObstacle::new(Code::VolumeFaulty, format!("{fault}; see the condition VolumeFaulty"))
    })
}

pub(super) fn of_attempt(
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    major: &MajorUpgrade,
) -> Vec<UpgradeObstacle> {
    let held = observed.facts.pools.iter().filter(|pool| observed.has_held_shadow(pool)).map(|pool| {
        let name = pool.id.name();
        let message = format!(
            "a shadow of the pool {name} is held, and the upgrade would discard its data; set the annotation {} to resume, or call pg_wal_replay_resume() if you paused it",
            labels::replay_annotation(name)
        );
        UpgradeObstacle::new(Code::ShadowHeld, message)
    });
    let backup = of_backup(observed).filter(|_| !major.without_backup);
    held.chain(of_container(cluster)).chain(backup).collect()
}

fn of_container(cluster: &ValidatedCluster) -> Vec<UpgradeObstacle> {
    let pod = cluster.pod_template.as_ref().and_then(|template| template.spec.as_ref());
    let users = pod.and_then(|pod| pod.containers.iter().find(|it| it.name == names::CONTAINER));
    let policy = users.and_then(|it| it.image_pull_policy.as_deref());
    those_that_apply([
        (
            policy.map_or(cluster.spec.image_pull_policy == ImagePullPolicy::Always, |it| it == "Always"),
            Code::PodSettings,
            "with imagePullPolicy: Always, clients would wait for the registry; write IfNotPresent",
        ),
        (
            users.is_some_and(|it| it.image.is_some()),
            Code::PodSettings,
            "podTemplate sets the image of the container postgres, which would bring the old version back; remove it there, and write the new image in spec.image",
        ),
        (
            users.and_then(|it| it.lifecycle.as_ref()).is_some_and(|it| it.pre_stop.is_some()),
            Code::PodSettings,
            "podTemplate gives the container postgres a preStop hook, for which clients would wait; remove it",
        ),
    ])
}

fn of_backup(observed: &ObservedCluster) -> Option<UpgradeObstacle> {
    let (problem, remedy) = match observed.cluster.condition(Kind::BackupHealthy) {
        Some(healthy) if healthy.status == "True" => return None,
        Some(_) => ("the condition BackupHealthy is not True", "see its message"),
        None => ("the cluster makes no backups", "write spec.backup"),
    };
    let message = format!(
        "{problem}, and only a restore leads back from an upgrade; {remedy}, or set update.major.withoutBackup"
    );
    Some(UpgradeObstacle::new(Code::Backup, message))
}

fn those_that_apply<const N: usize>(candidates: [(bool, Code, &str); N]) -> Vec<UpgradeObstacle> {
    let applying = candidates.into_iter().filter(|(applies, ..)| *applies);
    applying.map(|(_, code, message)| UpgradeObstacle::new(code, message)).collect()
}

//! Finds what refuses or delays the replacement of volumes. The checks run before every step.

use api::{
    requests::RequestReason as Reason,
    volume_deletion::{self, DeletionFacts, VolumeObjection},
};

use super::selection::OldVolume;
use crate::{
    build::{
        plan::{actions::HeldMember, deletion_guard::successor_obstacle, targets::Targets},
        requests::{
            Verdict,
            reclone::{RecloneStep, lacking_members},
        },
    },
    dereference::{ObservedCluster, claims, facts::ClusterFacts},
};

/// The rest of a new volume is for the WAL that arrives during the clone, and keeps `autoGrow` from starting.
const MAX_PERCENT_USED: u64 = 60;
/// The limit once a volume is gone. The other members keep WAL for its clone, and that must not end the request.
const MAX_PERCENT_USED_LATER: u64 = 75;
/// Leaves room for what is written until the user asks again.
const ADVISED_PERCENT_USED: u64 = 50;

/// `Err` is the verdict on a request that cannot go on.
pub(super) type Checked<T = ()> = Result<T, Box<Verdict<RecloneStep>>>;

pub(super) fn stop<T>(reason: Reason, message: impl Into<String>) -> Checked<T> {
    Err(Box::new(Verdict::new(reason, message)))
}

fn used_bytes(observed: &ObservedCluster, pod: &str) -> Option<u64> {
    u64::try_from(observed.cluster.reported_members().iter().find(|it| it.name == pod)?.used_bytes?).ok()
}

pub(super) fn check_refusals(observed: &ObservedCluster, volume: &OldVolume<'_>) -> Checked {
    let (facts, pod) = (&observed.facts, &volume.pod);
    let lacking = lacking_members(facts);
    if lacking > 0 && !facts.is_passive(pod) {
        let instances = facts.instances as usize + lacking;
        return stop(
            Reason::TooFewMembers,
            format!(
                "while a member is cloned, too few standbys would have a copy of the data; raise spec.instances to {instances} for the time, and ask again"
            ),
        );
    }
    if let Some(full) = observed.cluster.reported_members().iter().find(|it| it.outgrown.is_some()) {
        return stop(
            Reason::TooLittleSpace,
            format!(
                "the volume of {} is 80 % full and has to grow; raise storage.size, remove storage.autoGrow if the volume cannot grow, and ask again",
                full.name
            ),
        );
    }
    Ok(())
}

/// Asks the rule that restores in place obey too.
pub(super) fn check_deletion(
    observed: &ObservedCluster,
    targets: &Targets,
    volume: &OldVolume<'_>,
) -> Checked {
    let (facts, pod) = (&observed.facts, &volume.pod);
    let obstacle = successor_obstacle(facts, targets, &volume.pool.id);
    let known = DeletionFacts {
        is_member_ready: facts.member(pod).is_some_and(|it| it.ready),
        is_wal_given_up: false,
        pod_obstacle: obstacle.as_deref(),
    };
    match volume_deletion::find_objection(volume.claim, &observed.cluster, known) {
        None => Ok(()),
        Some(wal @ VolumeObjection::DivergedWal(_)) => {
            stop(Reason::DivergedWal, format!("{wal}, and ask again"))
        }
        Some(VolumeObjection::NoNewPod(why)) => {
            stop(Reason::Blocked, HeldMember { pod: pod.clone(), why }.describe())
        }
    }
}

/// Names the fullest volume that does not fit, so that the advised size suits the others too.
pub(super) fn check_sizes(
    observed: &ObservedCluster,
    volumes: &[&OldVolume<'_>],
    has_begun: bool,
) -> Checked {
    // A refusal is final, so it waits for the same reports as the request does.
    if volumes
        .iter()
        .any(|it| !observed.facts.is_passive(&it.pod) && check_usage_known(observed, it).is_err())
    {
        return Ok(());
    }
    let limit = if has_begun { MAX_PERCENT_USED_LATER } else { MAX_PERCENT_USED };
    let fullest = volumes
        .iter()
        .filter(|it| it.shrinks())
        .filter_map(|it| Some((used_bytes(observed, &it.pod)?, &it.pod, it.pool.storage.size)))
        .filter(|(used, _, size)| used.saturating_mul(100) > size.as_bytes().saturating_mul(limit))
        .max_by_key(|(used, ..)| *used);
    let Some((used, pod, size)) = fullest else { return Ok(()) };
    let used = used.div_ceil(1 << 20);
    let advised = (used * 100).div_ceil(ADVISED_PERCENT_USED);
    stop(
        Reason::TooLittleSpace,
        format!(
            "{pod} has {used}Mi of data and WAL, which is more than {limit} % of {size}; raise its storage.size to at least {advised}Mi or free some space, and ask again"
        ),
    )
}

pub(super) fn check_usage_known(observed: &ObservedCluster, volume: &OldVolume<'_>) -> Checked {
    let pod = &volume.pod;
    if volume.shrinks() && used_bytes(observed, pod).is_none() {
        return stop(Reason::MemberNotReady, format!("{pod} has not reported yet how much space it uses"));
    }
    Ok(())
}

pub(super) fn check_ready(facts: &ClusterFacts, pod: &str, has_new_claim: bool) -> Checked {
    if facts.member(pod).is_some_and(|it| it.ready && !it.terminating && it.claim.is_some()) {
        return Ok(());
    }
    match facts.obstacle(pod) {
        Some(obstacle) => stop(Reason::MemberNotReady, format!("{pod} does not start: {}", obstacle.why())),
        None if has_new_claim => stop(Reason::InProgress, format!("{pod} clones the data to a new volume")),
        None => stop(Reason::MemberNotReady, format!("{pod} is not ready")),
    }
}

/// Waits until the claim's successor would get the new size and class.
pub(super) fn check_template(observed: &ObservedCluster, volume: &OldVolume<'_>) -> Checked {
    let pool = &volume.pool;
    let set =
        observed.objects.stateful_set_of(&pool.id).filter(|set| set.metadata.deletion_timestamp.is_none());
    let is_new = set.and_then(claims::claim_template).is_some_and(|template| {
        claims::request(template) == Some(pool.volume_size)
            && claims::storage_class(template) == pool.storage.storage_class.as_ref()
    });
    if is_new { Ok(()) } else { stop(Reason::InProgress, "the StatefulSet gets the new claim template") }
}

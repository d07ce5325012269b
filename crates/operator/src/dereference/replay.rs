//! Reads the annotations `matriarch.dev/replay-<pool>`, which hold the shadows of a pool.
//!
//! Replay cannot be undone. So a value that may be a mistake holds the shadows where they are, and only the value
//! `resume` ends a hold: an annotation also vanishes when a GitOps tool prunes it or creates the cluster again.

use api::{PoolRole, PostgresCluster, names::labels, settings::Replay};
use jiff::Timestamp;
use kube::ResourceExt as _;

use super::objects::ObservedObjects;

const HOLD: &str = "hold";
const RESUME: &str = "resume";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayRefusal {
    #[error(
        "the annotation {annotation} cannot be read, so the shadows are held where they are; write hold, or a time with its zone such as 2026-12-24T15:29:00Z, or resume"
    )]
    Unreadable { annotation: String },
    /// The shadows would replay everything, including the mistake that the user wants to get ahead of.
    #[error(
        "the annotation {annotation} names {time}, which was in the future when it was set, so the shadows are held where they are; check the date and the time zone, and write another time"
    )]
    Future { annotation: String, time: Timestamp },
    #[error(
        "the annotation {annotation} holds nothing, because it names no pool with role: delayed; {remedy}"
    )]
    NoShadows { annotation: String, remedy: String },
}

/// What the members' settings must say about the shadows of `pool`.
pub fn decide(cluster: &PostgresCluster, objects: &ObservedObjects, pool: &str, now: Timestamp) -> Replay {
    match requested(cluster, objects, pool, now) {
        Ok(replay) => replay,
        Err(ReplayRefusal::Future { time, .. }) => Replay::Refused { unix_micros: time.as_microsecond() },
        Err(_) => Replay::Hold,
    }
}

fn requested(
    cluster: &PostgresCluster,
    objects: &ObservedObjects,
    pool: &str,
    now: Timestamp,
) -> Result<Replay, ReplayRefusal> {
    // A time in the wrong zone is no better once it has come. The settings remember that it was refused.
    let was_refused = |time: Timestamp| {
        in_effect(cluster, objects, pool) == Replay::Refused { unix_micros: time.as_microsecond() }
    };
    let annotation = labels::replay_annotation(pool);
    match cluster.annotations().get(&annotation).map(|text| text.trim()) {
        None => Ok(in_effect(cluster, objects, pool)),
        Some(RESUME) => Ok(Replay::Delayed),
        Some(HOLD) => Ok(Replay::Hold),
        Some(text) => match text.parse::<Timestamp>() {
            Ok(time) if time > now || was_refused(time) => Err(ReplayRefusal::Future { annotation, time }),
            Ok(time) => Ok(Replay::Until { unix_micros: time.as_microsecond() }),
            Err(_) => Err(ReplayRefusal::Unreadable { annotation }),
        },
    }
}

/// What the shadows were told last. A cluster that was created again on its volumes has only their note.
fn in_effect(cluster: &PostgresCluster, objects: &ObservedObjects, pool: &str) -> Replay {
    let settings =
        objects.member_settings().filter(|it| cluster.metadata.uid.as_ref() == Some(&it.cluster.uid));
    settings.and_then(|settings| Some(settings.pools.get(pool)?.replay)).unwrap_or_else(|| {
        let is_noted = objects.volume_notes().iter().any(|note| note.held_pools.contains(pool));
        if is_noted { Replay::Hold } else { Replay::Delayed }
    })
}

pub fn find_refusals(
    cluster: &PostgresCluster,
    objects: &ObservedObjects,
    now: Timestamp,
) -> Vec<ReplayRefusal> {
    let shadows = cluster.spec.pools.iter().filter(|pool| pool.role == PoolRole::Delayed);
    let shadows: Vec<&str> = shadows.map(|pool| pool.name.as_str()).collect();
    let check = |annotation: &String| {
        let pool = annotation.strip_prefix(labels::REPLAY_PREFIX)?;
        if shadows.contains(&pool) {
            return requested(cluster, objects, pool, now).err();
        }
        let valid: Vec<String> = shadows.iter().copied().map(labels::replay_annotation).collect();
        let remedy = if valid.is_empty() {
            "remove it".to_owned()
        } else {
            format!("remove it, and write {}", valid.join(" or "))
        };
        Some(ReplayRefusal::NoShadows { annotation: annotation.clone(), remedy })
    };
    // `resume` holds nothing anyway, and may stay when its pool is removed.
    let holds = cluster.annotations().iter().filter(|(_, value)| value.trim() != RESUME);
    holds.map(|(key, _)| key).filter_map(check).collect()
}

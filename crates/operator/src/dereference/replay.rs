//! Reads the annotations `matriarch.dev/replay-<pool>`, which hold the shadows of a pool.
//!
//! Replay cannot be undone. So a value that may be a mistake holds the shadows where they are.

use api::{PoolRole, PostgresCluster, names::labels, settings::Replay};
use jiff::Timestamp;
use kube::ResourceExt as _;

use super::objects::ObservedObjects;

const HOLD: &str = "hold";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayRefusal {
    #[error(
        "the annotation {annotation} cannot be read, so the shadows are held where they are; write hold, or a time with its zone such as 2026-12-24T15:29:00Z, or remove the annotation"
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
        let before = objects.member_settings().and_then(|settings| Some(settings.pools.get(pool)?.replay));
        before == Some(Replay::Refused { unix_micros: time.as_microsecond() })
    };
    let annotation = labels::replay_annotation(pool);
    match cluster.annotations().get(&annotation).map(|text| text.trim()) {
        None => Ok(Replay::Delayed),
        Some(HOLD) => Ok(Replay::Hold),
        Some(text) => match text.parse::<Timestamp>() {
            Ok(time) if time > now || was_refused(time) => Err(ReplayRefusal::Future { annotation, time }),
            Ok(time) => Ok(Replay::Until { unix_micros: time.as_microsecond() }),
            Err(_) => Err(ReplayRefusal::Unreadable { annotation }),
        },
    }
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
    cluster.annotations().keys().filter_map(check).collect()
}

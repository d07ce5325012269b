//! Reads the annotations `matriarch.dev/replay-<pool>`, which hold the shadows of a pool.
//!
//! Replay cannot be undone. So a value that may be a mistake holds the shadows where they are.

use api::{PoolRole, PostgresCluster, names::labels, settings::Replay};
use jiff::Timestamp;
use kube::ResourceExt as _;

const HOLD: &str = "hold";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayRefusal {
    #[error(
        "the annotation {annotation} cannot be read, so the shadows are held where they are; write hold, or a time with its zone such as 2026-12-24T15:29:00Z, or remove the annotation"
    )]
    Unreadable { annotation: String },
    /// The shadows would replay everything, including the mistake that the user wants to get ahead of.
    #[error(
        "the annotation {annotation} names {time}, which is in the future, so the shadows are held until then; check the date and the time zone"
    )]
    Future { annotation: String, time: Timestamp },
    #[error(
        "the annotation {annotation} holds nothing, because it names no pool with role: delayed; {remedy}"
    )]
    NoShadows { annotation: String, remedy: String },
}

pub fn requested(cluster: &PostgresCluster, pool: &str, now: Timestamp) -> Result<Replay, ReplayRefusal> {
    let annotation = labels::replay_annotation(pool);
    match cluster.annotations().get(&annotation).map(|text| text.trim()) {
        None => Ok(Replay::Delayed),
        Some(HOLD) => Ok(Replay::Hold),
        Some(text) => match text.parse::<Timestamp>() {
            Ok(time) if time > now => Err(ReplayRefusal::Future { annotation, time }),
            Ok(time) => Ok(Replay::Until { unix_micros: time.as_microsecond() }),
            Err(_) => Err(ReplayRefusal::Unreadable { annotation }),
        },
    }
}

pub fn find_refusals(cluster: &PostgresCluster, now: Timestamp) -> Vec<ReplayRefusal> {
    let shadows = cluster.spec.pools.iter().filter(|pool| pool.role == PoolRole::Delayed);
    let shadows: Vec<&str> = shadows.map(|pool| pool.name.as_str()).collect();
    let check = |annotation: &String| {
        let pool = annotation.strip_prefix(labels::REPLAY_PREFIX)?;
        if shadows.contains(&pool) {
            return requested(cluster, pool, now).err();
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

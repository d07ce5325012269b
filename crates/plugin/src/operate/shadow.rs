//! `shadow`: sets the annotation that holds the shadows of a pool, and waits until they obey it.

use anyhow::{Result, ensure};
use api::health::{Kind, Reason};
use api::names::labels;
use api::{PoolRole, PostgresCluster};
use kube::ResourceExt as _;
use serde_json::json;

use super::follow::{Progress, follow};
use crate::cli::{self, Replay};
use crate::connection::{Connection, ensure_known};
use crate::members;
use crate::outcome::Outcome;

pub(crate) async fn set_replay(connection: &Connection, arguments: &cli::Shadow) -> Result<Outcome> {
    let (what, value, operation) = match &arguments.replay {
        Replay::Hold(operation) => ("the hold", "hold".to_owned(), operation),
        Replay::Until { time, operation } => ("the replay", format!("{time:.6}"), operation),
        Replay::Resume(operation) => ("the end of the hold", "resume".to_owned(), operation),
    };
    let cluster = connection.cluster(&operation.cluster).await?;
    let pools = cluster.object.spec.pools.iter().filter(|pool| pool.role == PoolRole::Delayed);
    ensure_known(
        "pool of shadows",
        &arguments.pool,
        &pools.clone().map(|it| it.name.clone()).collect::<Vec<_>>(),
    )?;
    let pool = pools.filter(|pool| pool.name == arguments.pool);
    let shadows: Vec<String> = pool.flat_map(|pool| members::of_pool(&cluster.object, pool)).collect();
    super::ensure_not_paused(&cluster.object)?;
    let annotation = labels::replay_annotation(&arguments.pool);
    cluster.patch(json!({"metadata": {"annotations": {&annotation: value}}})).await?;
    ensure!(
        !shadows.is_empty() && cluster.object.spec.instances > 0,
        "the pool {} is stopped; {what} takes effect when it starts",
        arguments.pool
    );
    follow(what, operation.waiting, async || {
        let now = cluster.reread().await?;
        ensure!(
            now.annotations().get(&annotation) == Some(&value),
            "somebody has changed the annotation {annotation}"
        );
        let refusal = now.condition(Kind::SpecValid).filter(|it| it.reason == Reason::ReplayRefused);
        let mut all: Vec<Progress> = shadows.iter().map(|it| progress(&now, it, &arguments.replay)).collect();
        let unfinished = all.iter().position(|it| !matches!(it, Progress::Done(_)));
        Ok(match (all.swap_remove(unfinished.unwrap_or_default()), refusal) {
            // The refusal may still be that of an earlier value, so it is shown but ends nothing.
            (Progress::Running(_), Some(refusal)) => Progress::Running(refusal.message.clone()),
            (progress, _) => progress,
        })
    })
    .await
}

fn progress(cluster: &PostgresCluster, shadow: &str, wanted: &Replay) -> Progress {
    let member = members::status(cluster, shadow);
    let waiting = |otherwise: String| {
        Progress::Running(
            member.and_then(|it| it.problem.as_ref()).map_or(otherwise, |it| format!("{shadow}: {it}")),
        )
    };
    let Some(replay) = member.and_then(|it| it.replay.as_ref()) else {
        return waiting(format!("waiting for a report of {shadow}"));
    };
    match (wanted, replay.held, replay.until.as_ref().map(|it| it.0)) {
        (Replay::Resume(_), false, _) => Progress::Done(format!("{shadow} follows the primary again")),
        (Replay::Hold(_), true, Some(until)) => Progress::Done(format!("{shadow} is held at {until}")),
        (Replay::Until { time, .. }, true, Some(until)) if until == *time => {
            Progress::Done(format!("{shadow} is held at {until}"))
        }
        (Replay::Until { time, .. }, true, Some(until)) if until > *time => Progress::Failed(format!(
            "{shadow} cannot go back, and is held at {until}; restore a backup for {time}"
        )),
        (Replay::Until { time, .. }, ..) => waiting(format!("{shadow} replays up to {time}")),
        _ => waiting(format!("waiting for {shadow}")),
    }
}

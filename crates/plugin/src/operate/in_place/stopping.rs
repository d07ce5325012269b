//! Stops the cluster, and either finds its present data safe in a repository or starts it again.

use anyhow::{Result, bail, ensure};
use api::health::Kind;
use api::names::labels::{CHECK_PODS, INSTANCES_BEFORE_STOP};
use api::{Phase, PostgresCluster};
use kube::ResourceExt as _;
use kube::api::PostParams;
use serde_json::json;

use super::journal::{Journal, Stage};
use super::original::Original;
use super::{checks, deletion, is_deleted, manifest, pods, present, rehearsal, source, volumes};
use crate::operate::follow::{Progress, StallWatch};
use crate::rights::Right;

/// Finds what would fail after the deletion, while the cluster still runs.
pub(super) async fn prepare(journal: &mut Journal) -> Result<Progress> {
    let cluster = journal.old_cluster().await?.object;
    checks::ensure_replaceable(&cluster)?;
    if let Some(progress) = volumes::renew_pod_check(journal, &cluster).await? {
        return Ok(progress);
    }
    if !journal.state.allows_data_loss {
        present::ensure_running(&cluster)?;
    } else if present::ensure_savable(&cluster).is_err()
        && let Some(why) = present::why_check_is_outdated(journal)
    {
        bail!(why);
    }
    source::ensure_in_window(&cluster, &journal.state.restore, journal.state.is_rehearsed)?;
    journal.state.was_stopped = cluster.spec.instances == 0;
    let original = read_and_try(journal, &cluster).await?;
    journal.state.original = Some(original);
    let line = format!("the ConfigMap {0}-restore has the manifest of {0}", journal.place.name);
    journal.step(Stage::Stop, line).await
}

async fn read_and_try(journal: &Journal, cluster: &PostgresCluster) -> Result<Original> {
    checks::ensure_replaceable(cluster)?;
    volumes::ensure_deletable(journal, cluster).await?;
    let original = Original::read(journal, cluster).await?;
    let state = &journal.state;
    let manifest =
        manifest::for_restore(&original, &state.restore, state.accepts_collation_change, &journal.uid());
    let manifest = serde_json::from_value(manifest)?;
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    // The API server finds the name taken only after it has admitted the manifest.
    match Right("create postgresclusters").call(journal.place.untyped_api().create(&dry_run, &manifest)).await
    {
        Err(error) if !error.is_conflict() => return Err(error.into()),
        _ => {}
    }
    deletion::try_rights(&journal.place, cluster).await?;
    Ok(original)
}

pub(super) async fn stop(journal: &mut Journal) -> Result<Progress> {
    let cluster = journal.old_cluster().await?;
    let name = cluster.name();
    let instances = cluster.object.spec.instances;
    if instances == 0 {
        return journal
            .step(Stage::JudgeStop, format!("waiting until {name} has archived its last WAL"))
            .await;
    }
    // The user's consent does not cover a cluster that was started again after an interruption.
    ensure!(
        journal.original()?.edits_until(&cluster.object) == Some(0),
        "somebody has edited or started {name} meanwhile"
    );
    pods::ensure_stoppable(&cluster.pods().await?)?;
    volumes::ensure_deletable(journal, &cluster.object).await?;
    let annotations = json!({INSTANCES_BEFORE_STOP: instances.to_string()});
    let metadata = json!({"annotations": annotations, "resourceVersion": cluster.object.resource_version()});
    cluster.patch(json!({"metadata": metadata, "spec": {"instances": 0}})).await?;
    Ok(Progress::Step(format!("stopping {name}")))
}

pub(super) async fn judge(journal: &mut Journal) -> Result<Progress> {
    let handle = journal.old_cluster().await?;
    let cluster = &handle.object;
    ensure_only_stopped(journal, cluster)?;
    let remaining = handle.pods().await?;
    pods::ensure_stoppable(&remaining)?;
    match Progress::of_obstacle(cluster) {
        Some(Progress::Failed(why)) => bail!(why),
        Some(progress) => return Ok(progress),
        None => {}
    }
    // The operator reports this phase after the last pod, which has written its report before it ended.
    let is_stopped = cluster.status.as_ref().is_some_and(|it| it.operator.phase == Some(Phase::Stopped));
    if !is_stopped || !remaining.is_empty() {
        // A primary may archive for its whole grace period, so that time must not count as a stall.
        return Ok(
            match (Progress::of_condition(cluster, Kind::Progressing), pods::describe_grace(&remaining)) {
                (Progress::Running(state), Some(grace)) => Progress::Running(format!("{state}; {grace}")),
                (progress, _) => progress,
            },
        );
    }
    let cluster = &journal.old_cluster().await?.object;
    ensure_only_stopped(journal, cluster)?;
    let mut original = read_and_try(journal, cluster).await?;
    journal.state.present = match present::find(cluster, &journal.state.restore, original.epoch) {
        Err(_) if journal.state.allows_data_loss => None,
        found => Some(found?),
    };
    source::settle(cluster, &mut journal.state)?;
    // The stop has made this plugin the manager of `spec.instances`.
    original.object["metadata"]["managedFields"] =
        journal.original()?.object["metadata"]["managedFields"].clone();
    journal.state.original = Some(original);
    let saved = journal.state.present.as_ref().map_or_default(|present| {
        format!("the repository {} has all data up to the stop; ", present.repository)
    });
    let line = saved + &journal.way_back();
    journal.step(Stage::Delete, line).await
}

/// A stalled stop is an error, so that it is undone. Merely leaving it would keep the cluster down.
pub(super) fn fail_if_stalled(watch: &mut StallWatch, name: &str, progress: Progress) -> Result<Progress> {
    match watch.check(progress) {
        Progress::Stalled(state) => bail!("the stop of {name} makes no progress ({state})"),
        progress => Ok(progress),
    }
}

/// After another edit, the primary's report could be about other repositories than the spec has.
fn ensure_only_stopped(journal: &Journal, cluster: &PostgresCluster) -> Result<()> {
    let own_edits = i64::from(!journal.state.was_stopped);
    ensure!(
        cluster.spec.instances == 0 && journal.original()?.edits_until(cluster) == Some(own_edits),
        "somebody has edited or started {} during its stop; suspend a GitOps tool, if there is one",
        journal.place.name
    );
    Ok(())
}

pub(super) async fn undo(journal: &mut Journal, why: Option<String>) -> Result<Progress> {
    if let Some(progress) = rehearsal::remove(journal).await? {
        return Ok(progress);
    }
    let name = journal.place.name.clone();
    if let Some(cluster) = journal.find_old().await? {
        let is_held = deletion::is_held(&cluster);
        if is_held && is_deleted(&cluster) {
            return journal
                .step(Stage::Delete, format!("{name} is already deleted, so the restore goes on"))
                .await;
        }
        if is_held {
            return deletion::set_finalizer(&journal.place, &cluster, false).await;
        }
        if cluster.annotations().contains_key(CHECK_PODS) {
            let withdrawal = json!({"metadata": {"annotations": {CHECK_PODS: null}}});
            journal.place.handle(cluster.clone()).patch(withdrawal).await?;
        }
        if let Some(Original { instances, .. }) = journal
            .state
            .original
            .as_ref()
            .filter(|_| cluster.spec.instances == 0 && !journal.state.was_stopped)
        {
            let annotations = json!({INSTANCES_BEFORE_STOP: null});
            let start = json!({"metadata": {"annotations": annotations}, "spec": {"instances": instances}});
            journal.place.handle(cluster).patch(start).await?;
            return Ok(Progress::Step(format!("starting {name} again")));
        }
    }
    journal.delete().await?;
    Ok(match why {
        Some(why) => Progress::Failed(format!("{why}. Nothing was deleted")),
        None => Progress::Done(format!("the restore is cancelled, and {name} keeps its data")),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::rights::CallError;

    #[tokio::test(start_paused = true)]
    async fn a_stop_fails_after_ten_minutes_without_progress() {
        let mut watch = StallWatch::default();
        for state in ["two pods are left", "two pods are left", "one pod is left", "one pod is left"] {
            let running = Progress::Running(state.to_owned());
            assert_eq!(fail_if_stalled(&mut watch, "pg", running.clone()).unwrap(), running);
            tokio::time::advance(Duration::from_mins(9)).await;
        }
        let error = fail_if_stalled(&mut watch, "pg", Progress::Running("one pod is left".to_owned()));
        // A failed call would be repeated. Any other error in this stage starts the cluster again.
        assert!(!error.unwrap_err().is::<CallError>() && Stage::JudgeStop.precedes_deletion());
    }
}

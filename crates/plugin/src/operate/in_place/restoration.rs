//! Creates the cluster again, follows its restore, and gives it its former spec back.

use anyhow::{Context as _, Result, bail, ensure};
use api::PostgresCluster;
use api::health::{Kind, Reason};
use api::names::labels;
use kube::ResourceExt as _;
use kube::api::PostParams;
use serde_json::json;

use super::journal::{Journal, Request, Stage};
use super::original::{list_claims, read_lease};
use super::{is_deleted, is_made_for, manifest};
use crate::operate::follow::Progress;
use crate::operate::restore;
use crate::rights::Right;

const AFTERWARDS: &str = "Subscriptions are disabled, and must be created again. A manifest in Git needs no change, \
    so resume a GitOps tool now";

async fn find_new(journal: &Journal) -> Result<Option<PostgresCluster>> {
    let is_new = |it: &PostgresCluster| is_made_for(it, journal) || it.uid() == journal.state.new_uid;
    Ok(journal.place.cluster().await?.filter(|it| is_new(it) && !is_deleted(it)))
}

/// Whether the new cluster has finished a restore, so that clients may have written to it.
pub(super) async fn has_data(journal: &Journal) -> Result<bool> {
    Ok(find_new(journal).await?.and_then(|it| it.status).is_some_and(|it| it.restored.is_some()))
}

pub(super) async fn create(journal: &mut Journal) -> Result<Progress> {
    let place = journal.place.clone();
    let name = &place.name;
    if let Some(cluster) = find_new(journal).await? {
        journal.state.new_uid = cluster.uid();
        return journal.step(Stage::Restore, format!("restoring {name} to {}", journal.target())).await;
    }
    // A new cluster would go on with what it finds, and restore nothing.
    let is_free = place.cluster().await?.is_none()
        && list_claims(&place, name).await?.is_empty()
        && read_lease(&place).await?.is_none();
    ensure!(
        is_free,
        "a PostgresCluster {name}, its volumes or its Lease exist, which this restore has not made; if that cluster runs, \
        end this restore with --in-place --cancel, and begin a new one if you need it; {}",
        journal.way_back()
    );
    let state = &journal.state;
    let manifest = manifest::for_restore(
        journal.original()?,
        &state.restore,
        state.accepts_collation_change,
        &journal.uid(),
    );
    let manifest = serde_json::from_value(manifest)?;
    Right("create postgresclusters")
        .call(place.untyped_api().create(&PostParams::default(), &manifest))
        .await?;
    Ok(Progress::Step(format!("creating {name} again")))
}

pub(super) async fn follow(journal: &mut Journal) -> Result<Progress> {
    let name = journal.place.name.clone();
    let Some(cluster) = find_new(journal).await? else {
        journal.enter(Stage::Create).await?;
        bail!(
            "somebody has deleted or replaced the new {name}; if it is gone, repeat the command, and otherwise pass --cancel"
        );
    };
    let is_restored = cluster.status.as_ref().is_some_and(|it| it.restored.is_some());
    let is_overtaken =
        cluster.condition(Kind::RestoreSkipped).is_some_and(|it| it.reason == Reason::ChangedLater);
    if is_overtaken || (is_restored && journal.state.is_target_changed) {
        // The next command then differs from this restore, so it finishes it and begins its own.
        journal.state.request = Request::default();
        journal.state.restore.target = None;
        journal.enter(Stage::Tidy).await?;
        bail!(
            "{name} had already been restored to its first target; repeat the command to go to the new one"
        );
    }
    // Only a command with another target may overrule a correction that the user has made in the manifest.
    if journal.state.is_target_changed {
        let wanted = &journal.state.restore;
        let target = wanted.target.clone().unwrap_or_default();
        let restore = json!({
            "repository": wanted.repository, "clusterUid": wanted.cluster_uid,
            "target": {"time": target.time, "lsn": target.lsn},
        });
        journal.place.handle(cluster).patch(json!({"spec": {"bootstrap": {"restore": restore}}})).await?;
        journal.state.is_target_changed = false;
        return journal
            .step(Stage::Restore, format!("changing the target of {name} to {}", journal.target()))
            .await;
    }
    let advise = |why: &str| {
        format!(
            "{why}; {name} keeps trying, so correct that and repeat the command, or name another target; {}",
            journal.way_back()
        )
    };
    match restore::progress(&cluster, advise) {
        Progress::Done(_) | Progress::Doubtful(_) => {
            journal
                .step(Stage::Tidy, format!("{name} accepts writes again, and makes its first backup"))
                .await
        }
        progress => Ok(progress),
    }
}

/// Until the first backup, a cluster that loses its volumes still needs its `bootstrap.restore`.
pub(super) async fn tidy(journal: &mut Journal) -> Result<Progress> {
    let name = journal.place.name.clone();
    let Some(cluster) = find_new(journal).await? else {
        journal.delete().await?;
        bail!("somebody has deleted {name} after its restore");
    };
    let mut reports = cluster.status.iter().flat_map(|it| &it.leader.backup).flat_map(|it| &it.repositories);
    if !reports.any(|it| it.restorable_from.is_some()) {
        return Ok(Progress::of_condition(&cluster, Kind::BackupHealthy));
    }
    let clusters = journal.place.untyped_api();
    let mut object = Right("get postgresclusters").call(clusters.get(&name)).await?;
    ensure!(object.uid() == cluster.uid(), "somebody has replaced {name}");
    let is_marked = object.annotations_mut().remove(labels::IN_PLACE_RESTORE).is_some();
    if is_marked {
        let state = &journal.state;
        manifest::tidy(
            &mut object.data["spec"],
            journal.original()?,
            &state.restore,
            state.accepts_collation_change,
        );
    } else {
        let managers = manifest::field_managers(journal.original()?, &json!(object));
        object.metadata.managed_fields = Some(serde_json::from_value(json!(managers))?);
    }
    Right("update postgresclusters").call(clusters.replace(&name, &PostParams::default(), &object)).await?;
    if is_marked {
        return Ok(Progress::Step(format!("giving {name} its former spec")));
    }
    let restored =
        cluster.condition(Kind::Restored).context("the cluster does not say what it has restored")?;
    journal.delete().await?;
    let text = format!(
        "{name} is restored: {}. {AFTERWARDS}. The former backups stay in their directory, where nothing \
        expires, and `kubectl matriarch backups` lists them; {}",
        restored.message,
        journal.way_back()
    );
    Ok(if restored.status == "True" { Progress::Done(text) } else { Progress::Doubtful(text) })
}

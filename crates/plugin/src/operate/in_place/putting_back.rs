//! Creates the deleted cluster again on its own volumes, when it has become unsafe to delete those.

use anyhow::Result;
use api::conditions::types;
use api::names::labels;
use kube::ResourceExt as _;
use kube::api::PostParams;
use serde_json::json;

use super::journal::{Journal, Stage};
use super::{deletion, is_made_for, manifest};
use crate::members;
use crate::operate::follow::Progress;
use crate::rights::Right;

pub(super) async fn advance(journal: &mut Journal, why: &str) -> Result<Progress> {
    if let Some(old) = journal.find_old().await? {
        return deletion::release_name(&journal.place, &old).await;
    }
    let Some(cluster) = journal.place.cluster().await? else { return create(journal).await };
    if is_made_for(&cluster, journal) {
        if !members::has_status(&cluster, types::READY, "True") {
            return Ok(Progress::of_condition(&cluster, types::READY));
        }
        give_spec_back(journal).await?;
    }
    journal.delete().await?;
    Ok(Progress::Failed(format!("{why}. No volume was deleted")))
}

async fn create(journal: &mut Journal) -> Result<Progress> {
    let name = journal.place.name.clone();
    // Without a volume, the cluster would begin with an empty database.
    if !deletion::noted_claims(journal).await?.iter().any(deletion::is_intact) {
        let line = format!("somebody has deleted the volumes of {name}, so the restore goes on");
        return journal.step(Stage::Delete, line).await;
    }
    let manifest = serde_json::from_value(manifest::for_former_volumes(journal.original()?, &journal.uid()))?;
    let clusters = journal.place.untyped_api();
    Right("create postgresclusters").call(clusters.create(&PostParams::default(), &manifest)).await?;
    Ok(Progress::Step(format!("creating {name} again on its former volumes")))
}

async fn give_spec_back(journal: &Journal) -> Result<()> {
    let name = &journal.place.name;
    let original = journal.original()?;
    let clusters = journal.place.untyped_api();
    let mut object = Right("get postgresclusters").call(clusters.get(name)).await?;
    object.annotations_mut().remove(labels::IN_PLACE_RESTORE);
    manifest::unpin(&mut object.data["spec"], original);
    let managers = manifest::field_managers(original, &json!(object));
    object.metadata.managed_fields = Some(serde_json::from_value(json!(managers))?);
    Right("update postgresclusters").call(clusters.replace(name, &PostParams::default(), &object)).await?;
    Ok(())
}

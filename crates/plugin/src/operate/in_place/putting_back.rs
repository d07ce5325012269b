//! Creates the deleted cluster again on its own volumes, when it has become unsafe to delete those.

use anyhow::Result;
use api::health::Kind;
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
        // A cluster that was down or stopped does not become ready.
        let is_back = members::accepts_writes(&cluster)
            || (journal.state.allows_data_loss && members::is_observed(&cluster));
        if !is_back {
            return Ok(Progress::of_condition(&cluster, Kind::Ready));
        }
        give_spec_back(journal).await?;
    }
    let intact = deletion::noted_claims(journal).await?.into_iter().filter(deletion::is_intact).count();
    let kept = if intact == journal.original()?.claims.len() {
        "No volume was deleted"
    } else {
        "The last primary's volume was kept, and the members that lost theirs clone it"
    };
    journal.delete().await?;
    Ok(Progress::Failed(format!("{why}. {kept}")))
}

async fn create(journal: &mut Journal) -> Result<Progress> {
    let name = journal.place.name.clone();
    // Without a volume, the cluster would begin with an empty database.
    if !deletion::noted_claims(journal).await?.iter().any(deletion::is_intact) {
        let line = format!("somebody has deleted the volumes of {name}, so the restore goes on");
        return journal.step(Stage::Delete, line).await;
    }
    let mut manifest = manifest::for_former_volumes(journal.original()?, &journal.uid());
    if journal.state.was_stopped {
        manifest["spec"]["instances"] = json!(0);
        manifest["metadata"]["annotations"][labels::INSTANCES_BEFORE_STOP] =
            json!(journal.original()?.instances.to_string());
    }
    let manifest = serde_json::from_value(manifest)?;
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

//! Creates the deleted cluster again on its own volumes, when it has become unsafe to delete those.

use anyhow::Result;
use api::names::labels;
use kube::ResourceExt as _;
use kube::api::PostParams;
use serde_json::json;

use super::journal::Journal;
use super::{deletion, manifest};
use crate::operate::follow::Progress;
use crate::rights::Right;

pub(super) async fn advance(journal: &Journal, why: &str) -> Result<Progress> {
    let place = &journal.place;
    let name = &place.name;
    if let Some(old) = journal.find_old().await? {
        return deletion::release_name(place, &old).await;
    }
    let clusters = place.untyped_api();
    let Some(mut object) = Right("get postgresclusters").call(clusters.get_opt(name)).await? else {
        let manifest =
            serde_json::from_value(manifest::for_former_volumes(journal.original()?, &journal.uid()))?;
        Right("create postgresclusters").call(clusters.create(&PostParams::default(), &manifest)).await?;
        return Ok(Progress::Step(format!("creating {name} again on its former volumes")));
    };
    if object.annotations_mut().remove(labels::IN_PLACE_RESTORE).is_some() {
        let managers = manifest::field_managers(journal.original()?, &json!(object));
        object.metadata.managed_fields = Some(serde_json::from_value(json!(managers))?);
        Right("update postgresclusters")
            .call(clusters.replace(name, &PostParams::default(), &object))
            .await?;
    }
    journal.delete().await?;
    Ok(Progress::Failed(format!("{why}. {name} starts again with its data")))
}

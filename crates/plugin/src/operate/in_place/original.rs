//! Reads all that is needed to delete a cluster's data, and to create the cluster again.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use api::health::Kind;
use api::names::{self, labels};
use api::{PostgresCluster, Size};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::ListParams;
use kubernetes::record::RecordRead;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::journal::{Journal, Place};
use super::present::OR_GIVE_UP;
use crate::members;
use crate::operate::stop;
use crate::rights::{CallError, Right};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Original {
    /// The PostgresCluster without its status, with the fields that only a newer operator knows.
    pub(super) object: Value,
    pub(super) instances: i32,
    pub(super) version: i32,
    pub(super) image: String,
    /// The largest volume of the default pool.
    pub(super) volume_size: Size,
    pub(super) has_network_superuser: bool,
    /// The UIDs of the volume claims, by name.
    pub(super) claims: BTreeMap<String, String>,
    pub(super) lease_uid: String,
    /// The epoch of the last primary, or 0 if the record is lost.
    pub(super) epoch: u64,
}

impl Original {
    /// How often the spec of `cluster` has been written since this copy was made.
    pub(super) fn edits_until(&self, cluster: &PostgresCluster) -> Option<i64> {
        Some(cluster.metadata.generation? - self.object["metadata"]["generation"].as_i64()?)
    }

    pub(super) async fn read(journal: &Journal, cluster: &PostgresCluster) -> Result<Self> {
        let place = &journal.place;
        let name = &place.name;
        let mut object = json!(Right("get postgresclusters").call(place.untyped_api().get(name)).await?);
        let is_same = object["metadata"]["uid"] == json!(cluster.uid())
            && object["metadata"]["generation"] == json!(cluster.metadata.generation);
        ensure!(is_same, "somebody is editing {name}; repeat the command afterwards");
        object.as_object_mut().map(|fields| fields.remove("status"));

        // The status also names an image, but members can write the status.
        let set = Right("get statefulsets")
            .call(place.api::<StatefulSet>().get(&names::stateful_set(name)))
            .await?;
        let mut containers = set.spec.template.spec.into_iter().flat_map(|pod| pod.containers);
        let image = containers.find(|it| it.name == names::CONTAINER).and_then(|it| it.image);

        let claims = list_claims(place, name).await?;
        let of_default_pool = names::data_claim(&names::stateful_set(name));
        let in_pool =
            || claims.iter().filter(|it| names::ordinal(&of_default_pool, &it.name_any()).is_some());
        let sizes = in_pool().filter_map(requested_size);
        let with_volume = i32::try_from(in_pool().count()).ok().filter(|count| *count > 0);

        let lease = read_lease(place).await?;
        let record = lease.as_ref().and_then(record_of);
        ensure!(
            record.is_some() || journal.state.allows_data_loss,
            "the Lease of {name} does not say which primary was the last; see `kubectl matriarch status`, {OR_GIVE_UP}"
        );
        let pinned = cluster.status.as_ref().and_then(|status| status.operator.pinned.as_ref());
        Ok(Self {
            object,
            instances: stop::usual_instances(cluster)
                .or(with_volume)
                .with_context(|| format!("nothing says how many members {name} had; start it first"))?,
            version: pinned.context("the status names no version")?.version,
            image: image.context("the StatefulSet names no image")?,
            volume_size: sizes.fold(cluster.spec.storage.size, Ord::max),
            has_network_superuser: members::has_status(cluster, Kind::SuperuserOverNetwork, "True"),
            claims: claims.iter().filter_map(|claim| Some((claim.name_any(), claim.uid()?))).collect(),
            lease_uid: lease.and_then(|lease| lease.uid()).unwrap_or_default(),
            epoch: record.map_or(0, |record| record.epoch.0),
        })
    }
}

fn requested_size(claim: &PersistentVolumeClaim) -> Option<Size> {
    json!(claim).pointer("/spec/resources/requests/storage")?.as_str()?.parse().ok()
}

pub(super) async fn list_claims(
    place: &Place,
    cluster: &str,
) -> Result<Vec<PersistentVolumeClaim>, CallError> {
    let of_cluster = ListParams::default().labels(&format!("{}={cluster}", labels::CLUSTER));
    Ok(Right("list persistentvolumeclaims")
        .call(place.api::<PersistentVolumeClaim>().list(&of_cluster))
        .await?
        .items)
}

pub(super) async fn read_lease(place: &Place) -> Result<Option<Lease>, CallError> {
    Right("get leases").call(place.api::<Lease>().get_opt(&names::lease(&place.name))).await
}

pub(super) fn record_of(lease: &Lease) -> Option<ha::Record> {
    let RecordRead::Known(snapshot) = RecordRead::of(lease.clone()) else { return None };
    Some(snapshot.record().clone())
}

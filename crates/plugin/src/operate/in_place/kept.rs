//! Takes the deleted cluster's owner reference from the objects that must outlive it.
//!
//! Its successor adopts the Services and each ServiceAccount, with all that others have put on them. The
//! PostgresBackups stay without an owner, like the directory that they show.

use std::collections::BTreeMap;
use std::fmt::Debug;

use api::names::labels;
use api::{PostgresBackup, PostgresCluster};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Service, ServiceAccount};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Resource, ResourceExt as _};
use kubernetes::Guarded;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::journal::Place;
use crate::rights::{CallError, Right};

/// A cluster can have hundreds of PostgresBackups, and is down meanwhile.
const PATCHES_AT_ONCE: usize = 16;

/// Returns whether the cluster still owned any of them.
pub(super) async fn release_all(
    place: &Place,
    cluster: &PostgresCluster,
    params: &PatchParams,
) -> Result<bool, CallError> {
    let services = [Right("list services"), Right("patch services")];
    let accounts = [Right("list serviceaccounts"), Right("patch serviceaccounts")];
    let backups = [Right("list postgresbackups"), Right("patch postgresbackups")];
    Ok(release::<Service>(place, cluster, services, &[], params).await?
        | release::<ServiceAccount>(place, cluster, accounts, &[], params).await?
        | release::<Guarded<PostgresBackup>>(place, cluster, backups, &labels::FOR_ARGO_CD, params).await?)
}

async fn release<K>(
    place: &Place,
    cluster: &PostgresCluster,
    [list, patch]: [Right; 2],
    annotations: &[(&str, &str)],
    params: &PatchParams,
) -> Result<bool, CallError>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let (api, uid) = (&place.api::<K>(), &cluster.uid().unwrap_or_default());
    let of_cluster = ListParams::default().labels(&format!("{}={}", labels::CLUSTER, place.name));
    let mut owned = list.call(api.list(&of_cluster)).await?.items;
    owned.retain(|object| object.owner_references().iter().any(|owner| owner.uid == *uid));
    if params.dry_run {
        owned.truncate(1);
    }
    let annotations: &BTreeMap<_, _> = &annotations.iter().copied().collect();
    let patches = futures::stream::iter(&owned).map(|object| async move {
        let others: Vec<_> = object.owner_references().iter().filter(|owner| owner.uid != *uid).collect();
        let metadata = json!({
            "resourceVersion": object.resource_version(), "ownerReferences": others, "annotations": annotations,
        });
        let change = Patch::Merge(json!({"metadata": metadata}));
        patch.call(api.patch(&object.name_any(), params, &change)).await.map(drop)
    });
    patches.buffer_unordered(PATCHES_AT_ONCE).try_collect::<()>().await?;
    Ok(!owned.is_empty())
}

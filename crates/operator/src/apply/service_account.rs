//! Applies a ServiceAccount, and keeps the pull Secrets that others have added to it.
//!
//! An apply replaces that whole list. OpenShift adds its own entry again at once, so both would write for
//! ever.

use k8s_openapi::api::core::v1::ServiceAccount;
use kube::ResourceExt as _;

use super::{Applier, ApplyError};
use crate::validate::cluster::ValidatedCluster;

/// An annotation with the names that the operator has added, so that it can withdraw them.
const OWN_PULL_SECRETS: &str = "matriarch.dev/pull-secrets";

pub(super) async fn apply(
    applier: &Applier,
    cluster: &ValidatedCluster,
    wanted: &ServiceAccount,
) -> Result<(), ApplyError> {
    let there = applier.get::<ServiceAccount>(cluster, &wanted.name_any()).await?.map(Box::new);
    let merged = Box::new(merge_pull_secrets(wanted.clone(), there.as_deref().cloned().unwrap_or_default()));
    if applier.is_applied(cluster, &*merged, there.as_deref()) {
        return Ok(());
    }
    applier.apply(cluster, &*merged).await.map(drop)
}

fn merge_pull_secrets(mut account: ServiceAccount, there: ServiceAccount) -> ServiceAccount {
    let own = account.image_pull_secrets.clone().unwrap_or_default();
    let former = there.annotations().get(OWN_PULL_SECRETS).cloned();
    // Once the operator has applied the list, an apply without it would remove the others' entries too.
    if own.is_empty() && former.is_none() {
        return account;
    }
    let former = former.unwrap_or_default();
    let names: Vec<&str> = own.iter().map(|it| it.name.as_str()).collect();
    account.annotations_mut().insert(OWN_PULL_SECRETS.to_owned(), names.join(","));
    let mut all = there.image_pull_secrets.unwrap_or_default();
    all.retain(|it| own.contains(it) || !former.split(',').any(|name| name == it.name));
    for secret in own {
        if !all.contains(&secret) {
            all.push(secret);
        }
    }
    account.image_pull_secrets = Some(all);
    account.metadata.resource_version = there.metadata.resource_version;
    account
}

//! Writes the renewals of [`crate::build::certificates::renewal`].
//!
//! This duty reads its own inputs. So it sees what the reconciliation has written so far, and also runs if the
//! cluster's other objects cannot be read.

use api::{PostgresCluster, names, names::labels};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Secret};
use kube::ResourceExt as _;
use kubernetes::{CallError, Calls, Object};
use serde_json::{Map, json};

use super::ApplyError;
use crate::{
    build::{
        certificates::{renewal, stored::StoredCertificates},
        repository::certificate_digest,
    },
    dereference::{objects::CertificateSecrets, proxy::ProxySecrets},
    ownership::{has_cluster_label, is_owned_by},
    writes::merge_patch,
};

/// Puts the certificates that exist afterwards into `outcome`, even if some of them could not be renewed.
pub async fn renew_certificates(
    calls: &Calls,
    cluster: &PostgresCluster,
    now: Timestamp,
    outcome: &mut Option<Box<StoredCertificates>>,
) -> Result<(), ApplyError> {
    let read = Box::pin(read_stored(calls, cluster)).await;
    let (stored, repository) = read.map_err(ApplyError::failed_to("read the certificates"))?;
    let stored = outcome.insert(stored);
    let offered = match &cluster.spec.tls {
        Some(tls) => calls.get::<Secret>(&cluster.namespace().unwrap_or_default(), &tls.secret.name).await,
        None => Ok(None),
    };
    let (mut renewed, error) =
        renewal::renew(cluster, stored, offered.as_ref().ok().and_then(Option::as_ref), now);
    let mut result = error.as_ref().map_or(Ok(()), |error| Err(ApplyError::from(error)));
    for ((_, there), (_, wanted)) in stored.leaves_mut().into_iter().zip(renewed.leaves_mut()) {
        if let (Some(there), Some(wanted)) = (there, wanted)
            && there.data != wanted.data
        {
            result = result.and(write_data(calls, there, wanted).await);
        }
    }
    if let Some((set, certificate)) = repository.as_ref().zip(stored.repository.as_ref()) {
        result = result.and(restart_repository(calls, set, certificate).await);
    }
    result.and(offered.map(drop).map_err(ApplyError::failed_to("read the Secret of spec.tls")))
}

/// Also returns the repository's StatefulSet.
async fn read_stored(
    calls: &Calls,
    cluster: &PostgresCluster,
) -> Result<(Box<StoredCertificates>, Option<Box<StatefulSet>>), CallError> {
    let read = |name_of: fn(&str) -> String| Box::pin(read_own::<Secret>(calls, cluster, name_of));
    let (authority, server, peer, client, proxy_server, proxy_client, sidecar, repository, set) = tokio::try_join!(
        read(names::ca_secret),
        read(names::server_secret),
        read(names::peer_secret),
        read(names::client_secret),
        read(names::proxy_server_secret),
        read(names::proxy_client_secret),
        read(names::proxy_sidecar_secret),
        read(names::repository),
        read_own::<StatefulSet>(calls, cluster, names::repository),
    )?;
    let proxy = ProxySecrets { client: proxy_client, server: proxy_server, sidecar };
    let secrets = CertificateSecrets { authority, server, peer, client, proxy };
    let set = set.filter(|set| {
        set.spec.selector.match_labels.as_ref().is_some_and(|it| it.contains_key(labels::REPOSITORY))
    });
    // A removed repository leaves its Secret behind, which nothing uses any more.
    let repository = repository.filter(|_| set.is_some());
    Ok((Box::new(StoredCertificates { secrets, repository }), set.map(Box::new)))
}

async fn read_own<K: Object>(
    calls: &Calls,
    cluster: &PostgresCluster,
    name_of: fn(&str) -> String,
) -> Result<Option<K>, CallError> {
    let name = cluster.name_any();
    let there = calls.get::<K>(&cluster.namespace().unwrap_or_default(), &name_of(&name)).await?;
    Ok(there.filter(|it| is_owned_by(it, cluster.metadata.uid.as_deref()) || has_cluster_label(it, &name)))
}

/// Patches only the changed entries, and only if the Secret is still the one that was read.
async fn write_data(calls: &Calls, there: &mut Secret, wanted: &Secret) -> Result<(), ApplyError> {
    let old = there.data.clone().unwrap_or_default();
    let new = wanted.data.clone().unwrap_or_default();
    let mut data = Map::new();
    for key in old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)) {
        data.insert(key.clone(), json!(new.get(key)));
    }
    let patch = json!({"metadata": {"resourceVersion": there.resource_version()}, "data": data});
    let written = merge_patch(calls, "renew a certificate", &*there, &patch).await;
    written.map_err(|source| ApplyError::object::<Secret>(&there.name_any(), source))?;
    tracing::info!(secret = there.name_any(), "renewed a certificate");
    there.data = Some(new);
    Ok(())
}

/// Replaces the repository's pod if its template is for another certificate, also after a crash in between.
async fn restart_repository(
    calls: &Calls,
    set: &StatefulSet,
    certificate: &Secret,
) -> Result<(), ApplyError> {
    let digest = certificate_digest(certificate);
    let annotations = set.spec.template.metadata.as_ref().and_then(|it| it.annotations.as_ref());
    if annotations.and_then(|all| all.get(labels::TEMPLATE_HASH)) == Some(&digest) {
        return Ok(());
    }
    let patch = json!({
        "metadata": {"uid": set.uid()},
        "spec": {"template": {"metadata": {"annotations": {labels::TEMPLATE_HASH: digest}}}},
    });
    let written = merge_patch(calls, "restart the repository", set, &patch).await;
    written.map_err(|source| ApplyError::object::<StatefulSet>(&set.name_any(), source))
}

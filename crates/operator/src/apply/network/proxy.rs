//! Writes and removes the objects of the session proxy.
//!
//! The Services and their slices come first and go last, because they tell the operator to look for the others.

use api::names::{self, labels};
use k8s_openapi::api::{
    core::v1::{Pod, Secret, ServiceAccount},
    policy::v1::PodDisruptionBudget,
};
use kube::ResourceExt as _;
use kubernetes::{
    CallError, Calls, ErrorClass, FieldManager, Object,
    delete::Deletion,
    endpoint_slices::{IpFamily, Slices},
    pods::PodFacts,
};
use serde_json::json;

use super::services::apply_route;
use crate::{
    apply::{Changes, applier::Applier, error::ApplyError, metadata::common_metadata},
    build::{certificates::proxy::ProxyCertificates, proxy::DesiredProxy, routes, secrets::names_proxy},
    dereference::{
        ObservedCluster,
        objects::ObservedObjects,
        proxy::{ObservedProxy, ProxySecrets},
    },
    digest::short_digest,
    ownership::{is_owned_by, owner_reference},
    validate::cluster::ValidatedCluster,
    writes::patch_metadata,
};

pub(in crate::apply) async fn apply_or_remove(
    applier: &Applier,
    cluster: &ValidatedCluster,
    observed: &ObservedObjects,
    desired: Option<(&DesiredProxy, &ProxyCertificates)>,
    changes: &mut Changes,
) -> Result<(), ApplyError> {
    changes.default_proxy_removed = desired.is_none() && observed.app.as_ref().is_some_and(names_proxy);
    let Some(there) = &observed.proxy else { return Ok(()) };
    let calls = applier.calls();
    let Some((proxy, ProxyCertificates { client, server, sidecar })) = desired else {
        remove(calls, cluster, there).await.map_err(ApplyError::failed_to("remove the session proxy"))?;
        return Ok(());
    };
    let DesiredProxy { services, service_account, disruption_budget, deployment } = proxy;
    for (service, route) in services {
        apply_route(applier, cluster, observed, service, route, changes).await?;
    }
    for secret in [client, server, sidecar] {
        applier.apply(cluster, secret).await?;
    }
    crate::apply::service_account::apply(applier, cluster, service_account).await?;
    applier.apply(cluster, disruption_budget).await?;
    let mut deployment = Box::new(deployment.clone());
    let running = there.deployment.as_ref().filter(|_| !there.pods.is_empty());
    let running = running.map(|it| (&it.metadata, &it.spec.template));
    let (metadata, template) = (&mut deployment.metadata, &mut deployment.spec.template);
    common_metadata::add_to_rolling_template(cluster, metadata, template, running);
    applier.apply_workload(cluster, deployment.as_ref(), changes).await?;
    let announced = announce_secrets(calls, &there.pods, &observed.certificates.proxy).await;
    announced.map_err(ApplyError::failed_to("tell the session proxies of new certificates"))?;
    Ok(())
}

/// Makes the kubelets update the mounted Secrets now. Members take a certificate from another authority
/// (`spec.tls`) at once, and a proxy could not reach them for the minute that a kubelet otherwise needs.
async fn announce_secrets(calls: &Calls, pods: &[Pod], secrets: &ProxySecrets) -> Result<(), CallError> {
    let versions = [&secrets.client, &secrets.server].map(|secret| secret.as_ref()?.resource_version());
    let digest = short_digest(&format!("{versions:?}"));
    for pod in pods.iter().filter(|pod| pod.annotations().get(labels::CERTIFICATES) != Some(&digest)) {
        match patch_metadata(calls, pod, &json!({"annotations": {labels::CERTIFICATES: digest}})).await {
            Err(error) if error.class() != ErrorClass::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Deletes the Deployment. The rest follows when the last proxy has ended its sessions.
async fn remove(calls: &Calls, cluster: &ValidatedCluster, there: &ObservedProxy) -> Result<(), CallError> {
    if let Some(deployment) = &there.deployment {
        calls.delete(deployment, Deletion::SAME).await?;
    }
    if there.may_run() {
        return Ok(());
    }
    delete_own::<PodDisruptionBudget>(calls, cluster, names::proxy(&cluster.name)).await?;
    delete_own::<ServiceAccount>(calls, cluster, names::proxy(&cluster.name)).await?;
    delete_own::<Secret>(calls, cluster, names::proxy_sidecar_secret(&cluster.name)).await?;
    delete_own::<Secret>(calls, cluster, names::proxy_client_secret(&cluster.name)).await?;
    delete_own::<Secret>(calls, cluster, names::proxy_server_secret(&cluster.name)).await
}

pub(in crate::apply) async fn delete_own<K: Object>(
    calls: &Calls,
    cluster: &ValidatedCluster,
    name: String,
) -> Result<(), CallError> {
    let there = calls.get::<K>(&cluster.namespace, &name).await?;
    if let Some(own) = there.filter(|there| is_owned_by(there, Some(&cluster.uid))) {
        calls.delete(&own, Deletion::SAME).await?;
    }
    Ok(())
}

/// Removes each endpoint whose pod is gone, has ended or has another address (K3). The others stay, because
/// their proxies can hold logins while there is no leader to write the slice.
pub(in crate::apply) async fn remove_stale_endpoints(
    calls: &Calls,
    observed: &ObservedCluster,
) -> Result<(), CallError> {
    let (cluster, name) = (&observed.cluster, observed.cluster.name_any());
    let Some((proxy, owner)) = observed.objects.proxy.as_ref().zip(owner_reference(cluster)) else {
        return Ok(());
    };
    let pods: Vec<PodFacts> =
        proxy.pods.iter().filter_map(PodFacts::of).filter(|pod| !pod.finished).collect();
    let is_current = |(uid, addresses): &(Option<String>, Vec<String>)| {
        pods.iter().filter(|pod| Some(&pod.uid) == uid.as_ref()).any(|pod| {
            // The leader may hear a proxy before the kubelet has reported its address.
            pod.addresses.is_empty()
                || addresses.iter().all(|it| pod.addresses.iter().any(|own| own.to_string() == *it))
        })
    };
    let slices = Slices::new(calls.clone(), FieldManager::OPERATOR);
    let routes = routes::proxy_routes(&cluster.namespace().unwrap_or_default(), &name, &owner);
    for route in routes.iter().filter(|route| !cluster.spec.services.has_name(&name, &route.service)) {
        for family in [IpFamily::V4, IpFamily::V6] {
            let seen = observed.objects.slices.get(&route.slice_name(family));
            if let Some(seen) = seen.filter(|seen| !seen.endpoints.iter().all(is_current)) {
                slices.retain(route, family, seen, is_current).await?;
            }
        }
    }
    Ok(())
}

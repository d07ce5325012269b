//! Writes and removes the cluster's Services and their EndpointSlices.

mod selector;

use std::collections::BTreeSet;

use api::names;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Service, discovery::v1::EndpointSlice};
use kube::ResourceExt as _;
use kubernetes::{
    CallError, Calls, FieldManager,
    delete::Deletion,
    endpoint_slices::{IpFamily, SliceRoute, Slices},
};

use super::stale_slices;
use crate::{
    apply::{Applier, ApplyError, Changes, metadata::common_metadata},
    build::routes,
    dereference::{ObservedCluster, objects::ObservedObjects},
    ownership::{cluster_selector, is_owned_by},
    validate::cluster::ValidatedCluster,
};

/// Applies the write and read Services. Returns their IP families.
pub(in crate::apply) async fn apply_routes(
    applier: &Applier,
    cluster: &ValidatedCluster,
    observed: &ObservedObjects,
    services: [&Service; 2],
    routes: &[SliceRoute; 2],
    changes: &mut Changes,
) -> Result<Vec<String>, ApplyError> {
    let mut families = Vec::new();
    for (service, route) in services.into_iter().zip(routes) {
        for family in apply_route(applier, cluster, observed, service, route, changes).await? {
            if !families.contains(&family) {
                families.push(family);
            }
        }
    }
    Ok(families)
}

/// Applies a Service that the leader routes, and creates its EndpointSlices. Returns the Service's IP
/// families.
pub(in crate::apply) async fn apply_route(
    applier: &Applier,
    cluster: &ValidatedCluster,
    observed: &ObservedObjects,
    service: &Service,
    route: &SliceRoute,
    changes: &mut Changes,
) -> Result<Vec<String>, ApplyError> {
    let calls = applier.calls();
    let service = Box::pin(apply_or_keep_service(applier, cluster, service, changes)).await?;
    let had_selector = selector::remove_selector(calls, &cluster.namespace, &service).await;
    if had_selector.map_err(ApplyError::failed_to("remove the selector of a Service"))? {
        changes.removed_selectors.push(route.service.clone());
    }
    let families = service.spec.unwrap_or_default().ip_families.unwrap_or_default();
    let slices = Slices::new(calls.clone(), FieldManager::OPERATOR);
    for family in &families {
        let family = if family == IpFamily::V6.as_str() { IpFamily::V6 } else { IpFamily::V4 };
        if observed.slices.contains_key(&route.slice_name(family)) {
            continue;
        }
        let created = slices.create_missing(route, family, |metadata| {
            cluster.spec.common_metadata.add_to(metadata);
            common_metadata::exclude_from_copies(metadata);
        });
        created.await.map_err(ApplyError::failed_to("create an EndpointSlice"))?;
    }
    Ok(families)
}

/// If Kubernetes refuses a change, or a finalizer keeps the deleted Service, returns the Service as it is, so
/// that the members are still managed.
pub(in crate::apply) async fn apply_or_keep_service(
    applier: &Applier,
    cluster: &ValidatedCluster,
    service: &Service,
    changes: &mut Changes,
) -> Result<Service, ApplyError> {
    let mut error = match applier.apply(cluster, service).await {
        Err(error) if error.call().is_some() && error.is_lasting() => error,
        Err(error @ ApplyError::Finalizing { .. }) => error,
        outcome => return outcome,
    };
    let Some(there) = applier.get::<Service>(cluster, &service.name_any()).await? else { return Err(error) };
    // With a second fault in the list, the Service could not be created again after its deletion.
    let why = error.message();
    if why.contains("is invalid: spec.loadBalancerClass") && why.contains("may not change") {
        error = ApplyError::LoadBalancerClass { service: service.name_any() };
    }
    changes.refused_service.get_or_insert(error);
    Ok(there)
}

/// Empties each EndpointSlice whose pod is gone or has a new address (K3). A slice that has changed since it
/// was read is left alone.
pub(in crate::apply) async fn empty_stale_slices(
    calls: &Calls,
    observed: &ObservedCluster,
) -> Result<(), CallError> {
    let slices = Slices::new(calls.clone(), FieldManager::OPERATOR);
    for route in routes::routes_of_resource(&observed.cluster).iter().flatten() {
        for family in [IpFamily::V4, IpFamily::V6] {
            let name = route.slice_name(family);
            let Some(seen) = observed.objects.slices.get(&name).filter(|seen| !seen.is_empty()) else {
                continue;
            };
            if stale_slices::is_stale(seen, &observed.objects.pods) {
                slices.empty(route, family, seen).await?;
            }
        }
    }
    Ok(())
}

/// Deletes the cluster's Services that are not in `wanted`. Also deletes their EndpointSlices, because no
/// agent updates those slices any more. The backup server's StatefulSet is deleted together with its
/// Service, but its volume claim is kept.
pub(in crate::apply) async fn delete_unwanted_services(
    calls: &Calls,
    cluster: &ValidatedCluster,
    wanted: &BTreeSet<String>,
) -> Result<(), CallError> {
    let (selector, owner) = (cluster_selector(&cluster.name), Some(cluster.uid.as_str()));
    for service in calls.list::<Service>(&cluster.namespace, &selector).await? {
        let name = service.metadata.name.clone().unwrap_or_default();
        if !wanted.contains(&name) && is_owned_by(&service, owner) {
            if name == names::repository(&cluster.name)
                && let Some(server) = calls.get::<StatefulSet>(&cluster.namespace, &name).await?
                && is_owned_by(&server, owner)
            {
                calls.delete(&server, Deletion::SAME).await?;
            }
            calls.delete(&service, Deletion::SAME).await?;
        }
    }
    for slice in calls.list::<EndpointSlice>(&cluster.namespace, &selector).await? {
        let service = slice.labels().get(names::labels::SLICE_SERVICE);
        let managed = slice.labels().get(names::labels::SLICE_MANAGED_BY);
        let written_by_us = managed.is_some_and(|by| by == api::MANAGED_BY);
        if written_by_us && service.is_some_and(|name| !wanted.contains(name)) && is_owned_by(&slice, owner) {
            calls.delete(&slice, Deletion::SAME).await?;
        }
    }
    Ok(())
}

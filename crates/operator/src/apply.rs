//! Step 4 of a reconciliation: writes the desired state. It is safe to interrupt this step after any write.
//!
//! The StatefulSet is written after the RBAC objects, Secrets and Services, because its pods need them.
//!
//! It is also written after the record. Suppose that it came first, and the operator crashed between the two
//! writes. The next reconciliation would find a StatefulSet, perhaps with volumes, but no record. Such a
//! cluster may have data, so the operator would take the record for lost and not create a new one (K15).
//!
//! `write_objects` destructures the desired state without `..`, so the compiler reports a forgotten object.

use std::collections::BTreeSet;

use api::{conditions::reasons, major_upgrade::UpgradeSettings, names};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Secret, Service},
    discovery::v1::EndpointSlice,
};
use kube::ResourceExt as _;
use kubernetes::{
    CallError, Calls, ErrorClass, FieldManager,
    delete::{Deleted, Deletion},
    endpoint_slices::{IpFamily, SliceRoute, Slices},
    record::{Created, RecordRead, RecordStore},
};

use crate::{
    admission::advise,
    build::{
        DesiredCluster, DesiredMembers, backup,
        certificates::{Certificates, rotation::RotationProgress},
        config_map, metadata,
        objects::DesiredObjects,
        plan::{
            ClusterPlan,
            actions::{HeldMember, PodDeletion},
        },
        routes,
    },
    dereference::{ObservedCluster, objects::ObservedObjects, pool_id::PoolId},
    ownership::{cluster_selector, has_cluster_label, is_owned_by},
    validate::cluster::ValidatedCluster,
};

mod applier;
pub mod claim_deletion;
mod common_metadata;
pub mod dry_run;
mod error;
mod major_upgrade;
mod network_policy;
mod pools;
mod proxy;
mod repository;
mod retained_objects;
mod service_selector;
mod settings_patch;
pub mod stale_slices;
mod storage;
mod wal_switch;

pub use applier::Applier;
use claim_deletion::ClaimOutcome;
pub use error::ApplyError;

#[derive(Debug, Default)]
pub struct ApplyOutcome {
    pub changes: Changes,
    pub rotation: RotationProgress,
    /// What was written instead of the desired members, because the API server refuses a template or a pod.
    pub members_after_refusal: Option<DesiredMembers>,
    /// Reason and message for the condition `SpecValid`, if a user must correct something.
    pub refusal: Option<(&'static str, String)>,
    pub error: Option<ApplyError>,
    /// Why an object of the session proxy cannot be written.
    pub proxy_problem: Option<String>,
    /// Why the dry run of the writes that end the pause of a major upgrade fails.
    pub upgrade_refusal: Option<String>,
    pub written: Written,
}

/// What was written, even if a later write failed.
#[derive(Debug, Default)]
pub struct Written {
    pub certificates: bool,
    settings: bool,
}

impl ApplyOutcome {
    /// Whether a lasting error has kept the operator from writing the members' objects.
    pub fn is_blocked(&self) -> bool {
        !self.changes.is_complete && self.error.as_ref().is_some_and(|error| !error.is_conflict())
    }

    /// Says why a volume was not replaced as planned.
    pub fn replacement_wait(&self) -> Option<String> {
        let HeldMember { pod, why } = self.changes.unconfirmed.as_ref()?;
        Some(format!("{pod} keeps its volume for now: {why}"))
    }

    /// Whether such an error came before the members' settings, which carry switchovers and promotions.
    pub fn are_settings_blocked(&self) -> bool {
        self.is_blocked() && !self.written.settings
    }
}

#[derive(Debug, Default)]
pub struct Changes {
    /// Whether the members' objects were all written.
    is_complete: bool,
    pub record_created: bool,
    pub deleted_pod: Option<PodDeletion>,
    /// The member that keeps its volume against the plan, because the leader has not confirmed the record.
    pub unconfirmed: Option<HeldMember>,
    /// The names of the Services from which a selector was removed.
    pub removed_selectors: Vec<String>,
    /// The members' claims that ask for another size now.
    pub resized_claims: Vec<(String, api::Size)>,
    /// The first error from changing a claim, a Service or metadata, or from a pool or the backup server. Such an
    /// error does not stop the remaining writes, so that the operator still manages the members.
    deferred_error: Option<ApplyError>,
    /// An error from the objects of the session proxy, which does not stop the remaining writes either.
    proxy_error: Option<ApplyError>,
    /// Whether `spec.proxy` was removed while the ordinary keys of the Secrets named the proxy.
    pub default_proxy_removed: bool,
}

/// Writes the desired state. If `desired` is `None`, this only empties stale EndpointSlices, takes
/// requests back, and holds shadows.
pub async fn apply(
    applier: &Applier,
    observed: &ObservedCluster,
    desired: Option<&DesiredCluster>,
) -> ApplyOutcome {
    let mut results = ApplyOutcome::default();
    if let Err(error) = apply_desired(applier, observed, desired, &mut results).await {
        results.refusal = error.refusal().or(results.refusal);
        results.error = Some(error);
    }
    if (desired.is_none() || results.are_settings_blocked())
        && let Err(error) =
            Box::pin(settings_patch::withdraw_requests(applier.calls(), &observed.cluster)).await
    {
        results.error.get_or_insert(error);
    }
    if !results.written.settings
        && let Err(error) = Box::pin(pools::pass_on_replay(applier, observed)).await
    {
        results.error.get_or_insert(error);
    }
    results
}

async fn apply_desired(
    applier: &Applier,
    observed: &ObservedCluster,
    desired: Option<&DesiredCluster>,
    results: &mut ApplyOutcome,
) -> Result<(), ApplyError> {
    let calls = applier.calls();
    // Do this first, even if the cluster is paused or its spec is refused. A stale slice could send clients
    // to an address that now belongs to another pod (K3).
    empty_stale_slices(calls, observed).await.map_err(|source| ApplyError::StaleSlice { source })?;
    proxy::remove_stale_endpoints(calls, observed)
        .await
        .map_err(|source| ApplyError::StaleSlice { source })?;
    if let Some(upgrade) = observed.facts.upgrade.as_ref().filter(|it| it.holds_changes) {
        return Box::pin(major_upgrade::write_during_pause(calls, observed, upgrade, desired)).await;
    }
    let Some(desired) = desired else { return Ok(()) };
    if desired.cluster.spec.paused {
        return announce_pause(applier, &desired.cluster).await;
    }

    let refusal = dry_run::find_refusal(calls, &observed.objects, &desired.members).await;
    let refusal = refusal.map_err(|source| ApplyError::DryRun { source })?;
    if let Some(dry_run::Refusal { why, .. }) = &refusal {
        let message = format!(
            "Kubernetes refuses the pods that the spec asks for, the running ones stay as they are: {why}; {}",
            advise(why)
        );
        results.refusal = Some((reasons::POD_TEMPLATE_REFUSED, message));
    }
    results.members_after_refusal =
        Box::pin(dry_run::revise_members(calls, observed, desired, refusal.as_ref())).await;

    let objects = desired.objects.as_ref()?;
    results.rotation.state.clone_from(&objects.certificates.rotation.state);
    let members = results.members_after_refusal.as_ref().unwrap_or(&desired.members);
    results.upgrade_refusal = Box::pin(major_upgrade::find_refusal(calls, observed, members)).await;
    let without_consent = results.upgrade_refusal.is_some().then(|| {
        let mut members = Box::new(members.clone());
        members.settings.upgrade = members.settings.upgrade.take().map(UpgradeSettings::without_consent);
        members
    });
    let members = without_consent.as_deref().unwrap_or(members);
    let changes = write_objects(applier, observed, &desired.cluster, objects, members, &mut results.written);
    results.changes = Box::pin(changes).await?;
    results.rotation.completed.clone_from(&objects.certificates.rotation.completed);
    Box::pin(wal_switch::request(calls, observed))
        .await
        .map_err(ApplyError::failed_to("ask the cluster that is being restored for its WAL position"))?;
    let proxy_error = results.changes.proxy_error.take();
    results.proxy_problem = proxy_error.as_ref().filter(|error| error.is_lasting()).map(ApplyError::message);
    results.changes.deferred_error.take().or(proxy_error).map_or(Ok(()), Err)
}

/// Sets `paused` in the members' ConfigMap, so that the leader does not start a pending switchover, and
/// no member a forced promotion.
async fn announce_pause(applier: &Applier, cluster: &ValidatedCluster) -> Result<(), ApplyError> {
    let Some(current) = applier.get::<ConfigMap>(cluster, &names::settings(&cluster.name)).await? else {
        return Ok(());
    };
    if let Some(settings) = config_map::paused(cluster, &current).map_err(ApplyError::Settings)? {
        applier.apply(cluster, &settings).await?;
    }
    Ok(())
}

async fn write_objects(
    applier: &Applier,
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    objects: &DesiredObjects,
    members: &DesiredMembers,
    written: &mut Written,
) -> Result<Changes, ApplyError> {
    let DesiredObjects {
        service_account,
        role,
        role_binding,
        superuser,
        app,
        certificates,
        headless,
        write,
        read,
        routes,
        reporting,
        disruption_budget,
        network_policy,
        proxy,
        repository,
        resized_claims,
        volume_note,
        create_record,
    } = objects;
    let DesiredMembers {
        plan: _,
        progress: _,
        halted: _,
        mode_refusal: _,
        stateful_set,
        pools: _,
        templates,
        settings,
        volumes: _,
        upgrade: _,
    } = members;
    let calls = applier.calls();
    // This comes first, because a policy may refuse every other write to an object that lacks a label.
    let updated = Box::pin(common_metadata::update_observed(calls, cluster, &observed.objects)).await;
    let mut changes = Changes { deferred_error: updated.err(), ..Changes::default() };

    applier.apply(cluster, service_account).await?;
    applier.apply(cluster, role).await?;
    applier.apply(cluster, role_binding).await?;

    retained_objects::adopt_secrets(calls, cluster, &observed.objects).await?;
    retained_objects::annotate(calls, &observed.objects, volume_note).await?;
    let Certificates { authority, server, peer, client, proxy: proxy_certificates, bundle: _, rotation: _ } =
        certificates;
    for secret in [superuser, app, authority, server, peer, client] {
        applier.apply(cluster, secret).await?;
    }
    written.certificates = true;

    Box::pin(write_backup_key(applier, cluster, &mut changes)).await?;

    applier.apply(cluster, headless).await?;
    let families = apply_routes(applier, cluster, [write, read], routes, &mut changes).await?;
    for service in reporting {
        if let Err(error) = applier.apply(cluster, service).await {
            changes.deferred_error.get_or_insert(error);
        }
    }

    let proxy = proxy.as_ref().zip(proxy_certificates.as_ref());
    Box::pin(proxy::apply_or_remove(applier, cluster, &observed.objects, proxy, &mut changes)).await;

    let services: BTreeSet<String> = routes
        .iter()
        .map(|route| route.service.clone())
        .chain([names::headless_service(&cluster.name)])
        .chain(reporting.iter().map(Service::name_any))
        .chain(repository.iter().map(|_| names::repository(&cluster.name)))
        .chain(
            names::proxy_services(&cluster.name)
                .into_iter()
                .filter(|_| cluster.has_proxy || changes.proxy_error.is_some()),
        )
        .collect();
    delete_unwanted_services(calls, cluster, &services)
        .await
        .map_err(ApplyError::failed_to("delete a Service that was renamed"))?;

    if *create_record {
        changes.record_created = create_new_record(calls, cluster).await?;
    }

    let mut settings = settings.clone();
    settings.services.families = families;
    let settings = config_map::settings(cluster, &settings).map_err(ApplyError::Settings)?;
    applier.apply(cluster, &settings).await?;
    written.settings = true;
    applier.apply(cluster, templates).await?;
    applier.apply(cluster, disruption_budget).await?;
    let pods = &observed.objects.pods;
    network_policy::apply_or_delete(applier, cluster, pods, stateful_set, network_policy.as_ref()).await?;

    if let Some(repository) = repository
        && let Err(error) = Box::pin(repository::apply(applier, cluster, repository)).await
    {
        changes.deferred_error.get_or_insert(error);
    }
    for (claim, size, source) in resized_claims {
        match storage::resize_claim(calls, claim, *size, *source).await {
            Ok(()) => changes.resized_claims.push((claim.name_any(), *size)),
            Err(error) => _ = changes.deferred_error.get_or_insert(error),
        }
    }
    Box::pin(write_members(applier, cluster, &observed.objects, members, &mut changes)).await?;
    Ok(Changes { is_complete: true, ..changes })
}

async fn write_backup_key(
    applier: &Applier,
    cluster: &ValidatedCluster,
    changes: &mut Changes,
) -> Result<(), ApplyError> {
    let Some(key) = backup::key_secret(cluster) else { return Ok(()) };
    // Never overwrite the backups' encryption key: a new key would make the existing backups unreadable.
    let Some(there) = applier.get::<Secret>(cluster, &key.name_any()).await? else {
        return applier.apply(cluster, &key).await.map(drop);
    };
    if has_cluster_label(&there, &cluster.name)
        && let Err(error) = common_metadata::patch(applier.calls(), cluster, &there).await
    {
        changes.deferred_error.get_or_insert(error);
    }
    Ok(())
}

/// Applies the StatefulSets, and then deletes the plan's pod if its successor will have the right template.
async fn write_members(
    applier: &Applier,
    cluster: &ValidatedCluster,
    objects: &ObservedObjects,
    members: &DesiredMembers,
    changes: &mut Changes,
) -> Result<(), ApplyError> {
    let DesiredMembers { plan, stateful_set, volumes, .. } = members;
    for (claim, is_retired) in &volumes.retirements {
        storage::set_retired(applier.calls(), claim, *is_retired).await?;
    }
    // The default pool comes last, because a cluster counts as started once that pool has replicas.
    let mut written =
        pools::apply_and_remove(applier, cluster, objects, members, &mut changes.deferred_error).await;
    if storage::apply_stateful_set(applier, cluster, objects.stateful_set.as_ref(), stateful_set).await? {
        written.insert(PoolId::Default);
    }
    let pool = plan.delete.as_ref().and_then(|deletion| PoolId::of_pod(&cluster.name, &deletion.pod));
    if pool.is_some_and(|pool| written.contains(&pool)) {
        delete_pod(applier.calls(), cluster, objects, plan, changes).await?;
    }
    Ok(())
}

/// Applies the write and read Services. Returns their IP families.
async fn apply_routes(
    applier: &Applier,
    cluster: &ValidatedCluster,
    services: [&Service; 2],
    routes: &[SliceRoute; 2],
    changes: &mut Changes,
) -> Result<Vec<String>, ApplyError> {
    let mut families = Vec::new();
    for (service, route) in services.into_iter().zip(routes) {
        for family in apply_route(applier, cluster, service, route, changes).await? {
            if !families.contains(&family) {
                families.push(family);
            }
        }
    }
    Ok(families)
}

/// Applies a Service that the leader routes, and creates its EndpointSlices. Returns the Service's IP
/// families.
async fn apply_route(
    applier: &Applier,
    cluster: &ValidatedCluster,
    service: &Service,
    route: &SliceRoute,
    changes: &mut Changes,
) -> Result<Vec<String>, ApplyError> {
    let calls = applier.calls();
    let service = Box::pin(apply_or_keep_service(applier, cluster, service, changes)).await?;
    let had_selector = service_selector::remove_selector(calls, &cluster.namespace, &service).await;
    if had_selector.map_err(ApplyError::failed_to("remove the selector of a Service"))? {
        changes.removed_selectors.push(route.service.clone());
    }
    let families = service.spec.unwrap_or_default().ip_families.unwrap_or_default();
    let slices = Slices::new(calls.clone(), FieldManager::OPERATOR);
    for family in &families {
        let family = if family == IpFamily::V6.as_str() { IpFamily::V6 } else { IpFamily::V4 };
        let created =
            slices.create_missing(route, family, |it| cluster.spec.common_metadata.add_to(it)).await;
        created.map_err(ApplyError::failed_to("create an EndpointSlice"))?;
    }
    Ok(families)
}

/// If Kubernetes refuses a change, returns the Service as it is, so that the members are still managed.
async fn apply_or_keep_service(
    applier: &Applier,
    cluster: &ValidatedCluster,
    service: &Service,
    changes: &mut Changes,
) -> Result<Service, ApplyError> {
    let mut error = match applier.apply(cluster, service).await {
        Err(error) if error.call().is_some_and(|call| call.class() == ErrorClass::Invalid) => error,
        outcome => return outcome,
    };
    let Some(there) = applier.get::<Service>(cluster, &service.name_any()).await? else { return Err(error) };
    // With a second fault in the list, the Service could not be created again after its deletion.
    let why = error.message();
    if why.contains("is invalid: spec.loadBalancerClass") && why.contains("may not change") {
        error = ApplyError::LoadBalancerClass { service: service.name_any() };
    }
    changes.deferred_error.get_or_insert(error);
    Ok(there)
}

/// Deletes the pod in `plan.delete`. If the member is to be cloned again, deletes its volume claim first.
async fn delete_pod(
    calls: &Calls,
    cluster: &ValidatedCluster,
    objects: &ObservedObjects,
    plan: &ClusterPlan,
    changes: &mut Changes,
) -> Result<(), ApplyError> {
    let Some(deletion) = &plan.delete else { return Ok(()) };
    if let Some(claim) = &plan.delete_claim {
        let action = "delete the volume claim of a member that is cloned anew";
        let outcome = claim_deletion::delete_claim(calls, cluster, objects, claim, deletion).await;
        match outcome.map_err(ApplyError::failed_to(action))? {
            ClaimOutcome::Deleted => {}
            ClaimOutcome::Changed => return Ok(()),
            ClaimOutcome::Unconfirmed(why) => {
                changes.unconfirmed = Some(HeldMember { pod: deletion.pod.clone(), why });
                return Ok(());
            }
        }
    }
    let pod = objects.pod(&deletion.pod).filter(|pod| pod.metadata.uid.as_ref() == Some(&deletion.uid));
    let Some(pod) = pod else { return Ok(()) };
    let deleted = calls.delete(pod, Deletion::UNCHANGED).await;
    let is_deleted = deleted.map_err(ApplyError::failed_to("delete a pod"))? == Deleted::Accepted;
    changes.deleted_pod = is_deleted.then(|| deletion.clone());
    Ok(())
}

/// Empties each EndpointSlice whose pod is gone or has a new address (K3). A slice that has changed since it
/// was read is left alone.
async fn empty_stale_slices(calls: &Calls, observed: &ObservedCluster) -> Result<(), CallError> {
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
async fn delete_unwanted_services(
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

/// Creates the record of a new cluster. Returns false if an earlier attempt has already created it.
async fn create_new_record(calls: &Calls, cluster: &ValidatedCluster) -> Result<bool, ApplyError> {
    let store = RecordStore::new(calls.clone(), &cluster.namespace, names::lease(&cluster.name));
    let metadata = metadata::of_record(&cluster.name, &cluster.spec.common_metadata);
    match store.create_uninitialised(&cluster.uid, metadata).await {
        Ok(Created::Made(_)) => Ok(true),
        Ok(Created::Existed(RecordRead::Known(snapshot)))
            if snapshot.record().cluster_uid == cluster.identity =>
        {
            Ok(false)
        }
        Ok(Created::Existed(_)) => Err(ApplyError::RecordAppeared),
        Err(source) => Err(ApplyError::Request { action: "create the record (Lease)", source }),
    }
}

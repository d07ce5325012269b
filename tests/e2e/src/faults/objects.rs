//! Edits objects as a user might by mistake: a label, an EndpointSlice, a Service or the record.

use anyhow::{Context, Result, ensure};
use api::names::labels;
use ha::Record;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams};
use serde_json::json;

use super::Victim;
use crate::steps::delete_if_present;
use crate::world::{E2eWorld, merge_patch};

/// No host has this address, because its range is reserved for documentation.
const UNUSED_ADDRESS: &str = "192.0.2.1";

/// Sets the label `role` of the victim's pod. `None` removes it.
pub(super) async fn set_label(world: &E2eWorld, victim: &Victim, role: Option<&str>) -> Result<()> {
    let change = json!({"metadata": {"labels": {labels::ROLE: role}}});
    let pods: Api<Pod> = world.api(&victim.namespace);
    merge_patch(&pods, &victim.pod, &change).await.map(drop).context("change the label")
}

pub(super) async fn edit_slice(world: &E2eWorld, victim: &Victim) -> Result<()> {
    let slice = &victim.objects()?.slice;
    let change = json!({"endpoints": [{"addresses": [UNUSED_ADDRESS], "conditions": {"ready": true}}]});
    let slices: Api<EndpointSlice> = world.api(&victim.namespace);
    merge_patch(&slices, slice, &change).await.map(drop).with_context(|| format!("edit {slice}"))
}

/// Deletes the EndpointSlice of the write Service.
pub(super) async fn delete_slice(world: &E2eWorld, victim: &Victim) -> Result<()> {
    let slice = &victim.objects()?.slice;
    let slices: Api<EndpointSlice> = world.api(&victim.namespace);
    slices.delete(slice, &DeleteParams::default()).await.map(drop).with_context(|| format!("delete {slice}"))
}

/// Adds a selector to the write Service, which has none by design (K1).
pub(super) async fn add_selector(world: &E2eWorld, victim: &Victim) -> Result<()> {
    let objects = victim.objects()?;
    let change = json!({"spec": {"selector": {labels::CLUSTER: objects.cluster}}});
    let services: Api<Service> = world.api(&victim.namespace);
    let name = &objects.write_service;
    merge_patch(&services, name, &change).await.map(drop).with_context(|| format!("edit {name}"))
}

/// Deletes the Lease that holds the record. The test need not undo this: the operator restores the Lease.
pub(super) async fn delete_record(world: &E2eWorld, namespace: &str, lease: &str) -> Result<()> {
    delete_if_present(&world.api::<Lease>(namespace), lease).await
}

/// Changes a number in the record. Unlike a write by a member, this does not increase `generation`.
pub(super) async fn edit_record(world: &E2eWorld, namespace: &str, lease: &str) -> Result<()> {
    let leases: Api<Lease> = world.api(namespace);
    let found = leases.get(lease).await.context("look for the record")?;
    let text = found.annotations().get(labels::RECORD).context("the Lease holds no record")?;
    let record: Record = serde_json::from_str(text).context("read the record")?;
    let edited = serde_json::to_string(&Record { history_count: record.history_count + 1, ..record })?;
    ensure!(edited != *text, "the record is as it was");
    let change = json!({"metadata": {"annotations": {labels::RECORD: edited}}});
    merge_patch(&leases, lease, &change).await.map(drop).context("edit the record")
}

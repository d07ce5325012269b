//! EndpointSlices of Services without a selector, which decide where `pgwrite` and `pgread` lead (K1–K4).
//!
//! Only the leader adds endpoints. It replaces exactly the version whose epoch it has compared, and never touches a
//! slice with a higher epoch (S5, `tests::an_older_leader_never_writes`). The operator creates missing slices without
//! endpoints, and removes the endpoints of pods that no longer exist.

use crate::{
    apply::FieldManager,
    call::{CallError, Calls, ErrorClass},
};
use ha::{Boot, Epoch};
use k8s_openapi::{
    api::{
        core::v1::ObjectReference,
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::api::PostParams;
use std::{collections::BTreeMap, net::IpAddr};

pub const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// Label that keeps Kubernetes' own controllers from changing a slice.
pub const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
pub const MANAGED_BY: &str = "matriarch.dev";
/// The epoch of the leader that wrote a slice.
pub const EPOCH_ANNOTATION: &str = "matriarch.dev/epoch";
/// The boot of the leader that wrote a slice.
pub const BOOT_ANNOTATION: &str = "matriarch.dev/boot";

/// After this many conflicts in a row a write fails. Each conflict is a change by another writer.
const ATTEMPTS: usize = 4;

/// The family of a slice's addresses; a slice has only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpFamily {
    V4,
    V6,
}

impl IpFamily {
    pub const fn of(address: &IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// The name in `spec.ipFamilies` and `addressType`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }
}

/// Everything about the slices of one Service except their endpoints.
#[derive(Debug, Clone, PartialEq)]
pub struct Route {
    pub namespace: String,
    pub service: String,
    /// The *name* of the Service's port, which kube-proxy matches (K2).
    pub port_name: String,
    /// The number of the pods' port.
    pub port: u16,
    pub owner: OwnerReference,
    /// Additional labels, such as those of the cluster.
    pub labels: BTreeMap<String, String>,
}

impl Route {
    pub fn slice_name(&self, family: IpFamily) -> String {
        slice_name(&self.service, family)
    }
}

/// The name of a Service's slice, such as `<service>-ipv4`.
pub fn slice_name(service: &str, family: IpFamily) -> String {
    format!("{service}-{}", family.as_str().to_lowercase())
}

/// A pod to which a route leads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub pod: String,
    pub uid: String,
    /// Addresses of any family.
    pub addresses: Vec<IpAddr>,
    pub node: String,
    pub zone: Option<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct SliceState {
    /// The epoch of the leader that wrote it; `None` if the annotation is missing or unreadable.
    pub epoch: Option<Epoch>,
    pub boot: Option<Boot>,
    /// The pod's UID and the addresses of each endpoint.
    pub endpoints: Vec<(Option<String>, Vec<String>)>,
    slice: EndpointSlice,
}

impl SliceState {
    pub fn of(slice: EndpointSlice) -> Self {
        let annotation = |key: &str| slice.metadata.annotations.as_ref()?.get(key);
        let endpoints = slice
            .endpoints
            .iter()
            .flatten()
            .map(|endpoint| {
                let uid = endpoint.target_ref.as_ref().and_then(|target| target.uid.clone());
                (uid, endpoint.addresses.clone())
            })
            .collect();
        Self {
            epoch: annotation(EPOCH_ANNOTATION).and_then(|text| text.parse().ok()).map(Epoch),
            boot: annotation(BOOT_ANNOTATION).and_then(|text| text.parse().ok()),
            endpoints,
            slice,
        }
    }

    /// Whether its only endpoint is this pod, at one of these addresses.
    pub fn points_only_at(&self, uid: &str, addresses: &[IpAddr]) -> bool {
        let ours: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        match self.endpoints.as_slice() {
            [(Some(there), at)] => there == uid && !at.is_empty() && at.iter().all(|a| ours.contains(a)),
            _ => false,
        }
    }

    /// Whether it has no endpoints.
    pub fn is_empty(&self) -> bool {
        self.endpoints.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Published {
    Written,
    /// The slice had this content already, so nothing was written.
    Unchanged,
    /// A later leader has written the slice, so this one must leave it alone.
    Superseded {
        by: Epoch,
    },
}

/// Reads and writes EndpointSlices.
#[derive(Debug, Clone)]
pub struct Slices {
    calls: Calls,
    manager: FieldManager,
}

impl Slices {
    pub fn new(calls: Calls, manager: FieldManager) -> Self {
        Self { calls, manager }
    }

    /// Reads the newest version of a slice; `None` if there is none.
    pub async fn read(&self, route: &Route, family: IpFamily) -> Result<Option<SliceState>, CallError> {
        let name = route.slice_name(family);
        let read = self.calls.get::<EndpointSlice>(&route.namespace, &name).await?;
        Ok(read.map(SliceState::of))
    }

    /// Creates a slice without endpoints if there is none. Only the operator can, because the agents' Role names
    /// objects that exist. True if it created one.
    pub async fn create_missing(&self, route: &Route, family: IpFamily) -> Result<bool, CallError> {
        if self.read(route, family).await?.is_some() {
            return Ok(false);
        }
        match self.create(&build_slice(route, family, None, None, &[])).await {
            Ok(()) => Ok(true),
            Err(error) if error.class() == ErrorClass::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Makes `targets` the endpoints of the slice, unless a leader of a later epoch has written it. Only the leader
    /// calls this. It creates the slice again if it was deleted. After an error, the content of the slice is unknown.
    pub async fn publish(
        &self,
        route: &Route,
        family: IpFamily,
        epoch: Epoch,
        boot: Boot,
        targets: &[Target],
    ) -> Result<Published, CallError> {
        let wanted = build_slice(route, family, Some(epoch), Some(boot), targets);
        self.write(route, family, wanted, epoch, true, None).await
    }

    /// As [`Slices::publish`], but skips the first read: `seen` was read earlier, and is written over if it has not
    /// changed.
    pub async fn publish_over(
        &self,
        seen: SliceState,
        route: &Route,
        family: IpFamily,
        epoch: Epoch,
        boot: Boot,
        targets: &[Target],
    ) -> Result<Published, CallError> {
        let wanted = build_slice(route, family, Some(epoch), Some(boot), targets);
        self.write(route, family, wanted, epoch, true, Some(seen)).await
    }

    /// Removes all endpoints, unless a leader of a later epoch has written the slice. A leader calls this when it
    /// leaves (K3), or when it may no longer lead.
    pub async fn retract(
        &self,
        route: &Route,
        family: IpFamily,
        epoch: Epoch,
        boot: Boot,
    ) -> Result<Published, CallError> {
        let wanted = build_slice(route, family, Some(epoch), Some(boot), &[]);
        self.write(route, family, wanted, epoch, false, None).await
    }

    /// Removes all endpoints if the slice has not changed since `seen` was read, and keeps its epoch (K3). The operator
    /// calls this when the pod no longer exists or has another address. False if the slice has changed.
    pub async fn empty(&self, route: &Route, family: IpFamily, seen: &SliceState) -> Result<bool, CallError> {
        if seen.is_empty() {
            return Ok(true);
        }
        let wanted = build_slice(route, family, seen.epoch, seen.boot, &[]);
        match self.replace(seen, wanted).await {
            Ok(()) => Ok(true),
            Err(error) => match error.class() {
                ErrorClass::Conflict | ErrorClass::NotFound => Ok(false),
                _ => Err(error),
            },
        }
    }

    async fn write(
        &self,
        route: &Route,
        family: IpFamily,
        wanted: EndpointSlice,
        epoch: Epoch,
        create: bool,
        mut seen: Option<SliceState>,
    ) -> Result<Published, CallError> {
        // An old version may only be written over, since that fails if it is outdated. That nothing has to be written,
        // or that a later leader was here, takes a fresh read.
        seen =
            seen.filter(|there| there.epoch.is_none_or(|at| at <= epoch) && !contains(&there.slice, &wanted));
        let mut attempt = 1;
        loop {
            let there = match seen.take() {
                Some(there) => Some(there),
                None => self.read(route, family).await?,
            };
            let written = match there {
                Some(there) => {
                    if let Some(by) = there.epoch.filter(|there| *there > epoch) {
                        return Ok(Published::Superseded { by });
                    }
                    if contains(&there.slice, &wanted) {
                        return Ok(Published::Unchanged);
                    }
                    self.replace(&there, wanted.clone()).await
                }
                None if create => self.create(&wanted).await,
                None => return Ok(Published::Unchanged),
            };
            match written {
                Ok(()) => return Ok(Published::Written),
                Err(error) => match error.class() {
                    ErrorClass::Conflict | ErrorClass::AlreadyExists | ErrorClass::NotFound
                        if attempt < ATTEMPTS =>
                    {
                        attempt += 1;
                    }
                    _ => return Err(error),
                },
            }
        }
    }

    async fn create(&self, slice: &EndpointSlice) -> Result<(), CallError> {
        const CALL: &str = "create slice";
        let (namespace, _) = crate::call::namespace_and_name(CALL, slice)?;
        let api = self.calls.api::<EndpointSlice>(&namespace);
        self.calls.run(CALL, api.create(&self.params(), slice)).await.map(drop)
    }

    /// Replaces exactly the version that was compared. Keeps labels and annotations of other writers.
    async fn replace(&self, there: &SliceState, wanted: EndpointSlice) -> Result<(), CallError> {
        const CALL: &str = "replace slice";
        let (namespace, name) = crate::call::namespace_and_name(CALL, &wanted)?;
        let mut metadata = there.slice.metadata.clone();
        metadata.managed_fields = None;
        metadata.owner_references = wanted.metadata.owner_references;
        metadata.labels.get_or_insert_default().extend(wanted.metadata.labels.unwrap_or_default());
        metadata.annotations.get_or_insert_default().extend(wanted.metadata.annotations.unwrap_or_default());
        let slice = EndpointSlice { metadata, ..wanted };
        let api = self.calls.api::<EndpointSlice>(&namespace);
        self.calls.run(CALL, api.replace(&name, &self.params(), &slice)).await.map(drop)
    }

    fn params(&self) -> PostParams {
        PostParams { field_manager: Some(self.manager.as_str().to_owned()), ..PostParams::default() }
    }
}

pub fn build_slice(
    route: &Route,
    family: IpFamily,
    epoch: Option<Epoch>,
    boot: Option<Boot>,
    targets: &[Target],
) -> EndpointSlice {
    let mut labels = route.labels.clone();
    labels.insert(SERVICE_LABEL.to_owned(), route.service.clone());
    labels.insert(MANAGED_BY_LABEL.to_owned(), MANAGED_BY.to_owned());
    let mut annotations = BTreeMap::new();
    annotations.extend(epoch.map(|epoch| (EPOCH_ANNOTATION.to_owned(), epoch.to_string())));
    annotations.extend(boot.map(|boot| (BOOT_ANNOTATION.to_owned(), boot.to_string())));
    let mut endpoints: Vec<Endpoint> =
        targets.iter().filter_map(|target| endpoint(route, family, target)).collect();
    endpoints.sort_by(|a, b| a.addresses.cmp(&b.addresses));
    EndpointSlice {
        address_type: family.as_str().to_owned(),
        endpoints: Some(endpoints),
        metadata: ObjectMeta {
            name: Some(route.slice_name(family)),
            namespace: Some(route.namespace.clone()),
            labels: Some(labels),
            annotations: (!annotations.is_empty()).then_some(annotations),
            owner_references: Some(vec![route.owner.clone()]),
            ..ObjectMeta::default()
        },
        ports: Some(vec![EndpointPort {
            name: Some(route.port_name.clone()),
            port: Some(i32::from(route.port)),
            protocol: Some("TCP".to_owned()),
            ..EndpointPort::default()
        }]),
    }
}

fn endpoint(route: &Route, family: IpFamily, target: &Target) -> Option<Endpoint> {
    let address = target.addresses.iter().find(|address| IpFamily::of(address) == family)?;
    Some(Endpoint {
        addresses: vec![address.to_string()],
        conditions: Some(EndpointConditions {
            ready: Some(true),
            serving: Some(true),
            terminating: Some(false),
        }),
        node_name: Some(target.node.clone()),
        target_ref: Some(ObjectReference {
            kind: Some("Pod".to_owned()),
            name: Some(target.pod.clone()),
            namespace: Some(route.namespace.clone()),
            uid: Some(target.uid.clone()),
            ..ObjectReference::default()
        }),
        zone: target.zone.clone(),
        ..Endpoint::default()
    })
}

/// Whether `current` already has all content of `wanted`.
fn contains(current: &EndpointSlice, wanted: &EndpointSlice) -> bool {
    fn has_all(
        current: Option<&BTreeMap<String, String>>,
        wanted: Option<&BTreeMap<String, String>>,
    ) -> bool {
        wanted.is_none_or(|wanted| {
            wanted.iter().all(|(key, value)| current.and_then(|current| current.get(key)) == Some(value))
        })
    }
    current.endpoints == wanted.endpoints
        && current.ports == wanted.ports
        && current.metadata.owner_references == wanted.metadata.owner_references
        && has_all(current.metadata.labels.as_ref(), wanted.metadata.labels.as_ref())
        && has_all(current.metadata.annotations.as_ref(), wanted.metadata.annotations.as_ref())
}

#[cfg(test)]
mod tests;

//! Writes the EndpointSlices of a cluster's Services `pgwrite` and `pgread`. These Services have no selector,
//! so the slices alone decide where connections go (K1–K4).
//!
//! Only the leader adds endpoints. A slice stores the epoch of its writer. A leader replaces a slice by
//! compare-and-swap, and only if the stored epoch is not later than the leader's epoch. So a former leader
//! never overwrites the slice of a later leader (S5, `tests::an_older_leader_never_writes`).
//!
//! The operator creates an empty slice if none exists, and removes the endpoints of pods that are gone.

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
use std::{collections::BTreeMap, net::IpAddr};

pub const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// Label that keeps Kubernetes' own controllers from changing a slice.
pub const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
pub const MANAGED_BY: &str = "matriarch.dev";
/// The epoch of the leader that wrote a slice.
pub const EPOCH_ANNOTATION: &str = "matriarch.dev/epoch";
/// The boot of the leader that wrote a slice: a random number that changes whenever its supervisor starts.
pub const BOOT_ANNOTATION: &str = "matriarch.dev/boot";

/// A write gives up after this many consecutive conflicts with other writers.
const MAX_ATTEMPTS: usize = 4;

/// All addresses in a slice are of one family.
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

    /// The family's name in a Service's `spec.ipFamilies` and in a slice's `addressType`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }
}

/// Everything about the slices of one Service except their endpoints.
#[derive(Debug, Clone, PartialEq)]
pub struct SliceRoute {
    pub namespace: String,
    pub service: String,
    /// The *name* of the Service's port. kube-proxy matches a slice's port to the Service by this name (K2).
    pub port_name: String,
    /// The port number on the pods.
    pub port: u16,
    pub owner: OwnerReference,
    /// Additional labels, such as those of the cluster.
    pub labels: BTreeMap<String, String>,
}

impl SliceRoute {
    pub fn slice_name(&self, family: IpFamily) -> String {
        slice_name(&self.service, family)
    }
}

/// The name of a Service's slice, such as `<service>-ipv4`.
pub fn slice_name(service: &str, family: IpFamily) -> String {
    format!("{service}-{}", family.as_str().to_lowercase())
}

/// A pod that a Service routes to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndpointTarget {
    pub pod: String,
    pub uid: String,
    /// Addresses of any family.
    pub addresses: Vec<IpAddr>,
    pub node: String,
    pub zone: Option<String>,
}

/// A slice as it was read from the API server.
#[derive(Debug, Clone, PartialEq)]
pub struct SliceState {
    /// The epoch of the leader that wrote the slice; `None` if the annotation is missing or unreadable.
    pub epoch: Option<Epoch>,
    pub boot: Option<Boot>,
    /// For each endpoint: the UID of its pod, and its addresses.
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

    pub fn slice(&self) -> &EndpointSlice {
        &self.slice
    }

    /// Whether the slice's only endpoint is this pod, at one of these addresses.
    pub fn points_only_at(&self, uid: &str, addresses: &[IpAddr]) -> bool {
        let ours: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        match self.endpoints.as_slice() {
            [(Some(current), at)] => current == uid && !at.is_empty() && at.iter().all(|a| ours.contains(a)),
            _ => false,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.endpoints.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Published {
    Written,
    /// Nothing was written: the slice had this content already, or [`Slices::retract`] found no slice.
    Unchanged,
    /// A leader of a later epoch has written the slice, so nothing was written.
    Superseded {
        by: Epoch,
    },
}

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
    pub async fn read(&self, route: &SliceRoute, family: IpFamily) -> Result<Option<SliceState>, CallError> {
        let name = route.slice_name(family);
        let read = self.calls.get::<EndpointSlice>(&route.namespace, &name).await?;
        Ok(read.map(SliceState::of))
    }

    /// Creates an empty slice if none exists. Returns whether it created the slice. The operator calls this.
    /// `decorate` may add labels and annotations, which later writes keep.
    pub async fn create_missing(
        &self,
        route: &SliceRoute,
        family: IpFamily,
        decorate: impl FnOnce(&mut ObjectMeta),
    ) -> Result<bool, CallError> {
        if self.read(route, family).await?.is_some() {
            return Ok(false);
        }
        let mut slice = build_slice(route, family, None, None, &[]);
        decorate(&mut slice.metadata);
        match self.create(&slice).await {
            Ok(()) => Ok(true),
            Err(error) if error.class() == ErrorClass::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Makes `targets` the endpoints of the slice, unless a leader of a later epoch has written the slice.
    /// Creates the slice if it is missing. Only the leader calls this. After an error, the slice may or may
    /// not have been written.
    pub async fn publish(
        &self,
        route: &SliceRoute,
        family: IpFamily,
        epoch: Epoch,
        boot: Boot,
        targets: &[EndpointTarget],
    ) -> Result<Published, CallError> {
        let wanted = build_slice(route, family, Some(epoch), Some(boot), targets);
        self.write(route, family, wanted, epoch, true, None).await
    }

    /// Like [`Slices::publish`], but saves a request by starting from `seen`, an earlier read of the slice.
    pub async fn publish_over(
        &self,
        seen: SliceState,
        route: &SliceRoute,
        family: IpFamily,
        epoch: Epoch,
        boot: Boot,
        targets: &[EndpointTarget],
    ) -> Result<Published, CallError> {
        let wanted = build_slice(route, family, Some(epoch), Some(boot), targets);
        self.write(route, family, wanted, epoch, true, Some(seen)).await
    }

    /// Removes all endpoints, unless a leader of a later epoch has written the slice. A leader calls this
    /// when its pod terminates or when it may no longer lead (K3).
    pub async fn retract(
        &self,
        route: &SliceRoute,
        family: IpFamily,
        epoch: Epoch,
        boot: Boot,
    ) -> Result<Published, CallError> {
        let wanted = build_slice(route, family, Some(epoch), Some(boot), &[]);
        self.write(route, family, wanted, epoch, false, None).await
    }

    /// Removes all endpoints but keeps the epoch. The operator calls this when an endpoint's pod is gone or
    /// its address has changed (K3). The write is a compare-and-swap against `seen`, an earlier read of the
    /// slice. Returns false if the swap fails because the slice has changed since.
    pub async fn empty(
        &self,
        route: &SliceRoute,
        family: IpFamily,
        seen: &SliceState,
    ) -> Result<bool, CallError> {
        if seen.is_empty() {
            return Ok(true);
        }
        self.retain(route, family, seen, |_| false).await
    }

    /// Like [`Slices::empty`], but keeps the endpoints that `keep` accepts.
    pub async fn retain(
        &self,
        route: &SliceRoute,
        family: IpFamily,
        seen: &SliceState,
        keep: impl Fn(&(Option<String>, Vec<String>)) -> bool,
    ) -> Result<bool, CallError> {
        let both = seen.slice.endpoints.iter().flatten().zip(&seen.endpoints);
        let kept = both.filter(|(_, summary)| keep(summary)).map(|(endpoint, _)| endpoint.clone());
        let empty = build_slice(route, family, seen.epoch, seen.boot, &[]);
        let wanted = EndpointSlice { endpoints: Some(kept.collect()), ..empty };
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
        route: &SliceRoute,
        family: IpFamily,
        wanted: EndpointSlice,
        epoch: Epoch,
        create: bool,
        mut seen: Option<SliceState>,
    ) -> Result<Published, CallError> {
        // `seen` may be outdated. That is harmless if a write follows, because the write then fails with a
        // conflict. But `Unchanged` and `Superseded` are returned without a write. If `seen` would lead to
        // one of these results, discard it and read the slice again.
        seen = seen.filter(|current| {
            current.epoch.is_none_or(|at| at <= epoch) && !contains(&current.slice, &wanted)
        });
        let mut attempt = 1;
        loop {
            let current = match seen.take() {
                Some(current) => Some(current),
                None => self.read(route, family).await?,
            };
            let written = match current {
                Some(current) => {
                    if let Some(by) = current.epoch.filter(|current| *current > epoch) {
                        return Ok(Published::Superseded { by });
                    }
                    if contains(&current.slice, &wanted) {
                        return Ok(Published::Unchanged);
                    }
                    self.replace(&current, wanted.clone()).await
                }
                None if create => self.create(&wanted).await,
                None => return Ok(Published::Unchanged),
            };
            match written {
                Ok(()) => return Ok(Published::Written),
                Err(error) => match error.class() {
                    ErrorClass::Conflict | ErrorClass::AlreadyExists | ErrorClass::NotFound
                        if attempt < MAX_ATTEMPTS =>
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
        self.calls
            .send(CALL, api.create(&self.manager.post_params(), slice))
            .await
            .map(|it| self.calls.note_version(&it))
    }

    /// Replaces the slice, unless it has changed since `current` was read. Keeps the labels and annotations
    /// that other writers have added.
    async fn replace(&self, current: &SliceState, wanted: EndpointSlice) -> Result<(), CallError> {
        const CALL: &str = "replace slice";
        let (namespace, name) = crate::call::namespace_and_name(CALL, &wanted)?;
        let mut metadata = current.slice.metadata.clone();
        metadata.managed_fields = None;
        metadata.owner_references = wanted.metadata.owner_references;
        metadata.labels.get_or_insert_default().extend(wanted.metadata.labels.unwrap_or_default());
        metadata.annotations.get_or_insert_default().extend(wanted.metadata.annotations.unwrap_or_default());
        let slice = EndpointSlice { metadata, ..wanted };
        let api = self.calls.api::<EndpointSlice>(&namespace);
        self.calls
            .send(CALL, api.replace(&name, &self.manager.post_params(), &slice))
            .await
            .map(|it| self.calls.note_version(&it))
    }
}

fn build_slice(
    route: &SliceRoute,
    family: IpFamily,
    epoch: Option<Epoch>,
    boot: Option<Boot>,
    targets: &[EndpointTarget],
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

fn endpoint(route: &SliceRoute, family: IpFamily, target: &EndpointTarget) -> Option<Endpoint> {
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

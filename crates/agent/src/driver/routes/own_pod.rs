//! This pod's identity and addresses, as needed for EndpointSlices and labels.

use std::net::IpAddr;

use api::settings::ServiceSettings;
use ha::Boot;
use kubernetes::endpoint_slices::{EndpointTarget, IpFamily, SliceState};

#[derive(Debug, Clone)]
pub(super) struct PodIdentity {
    pub(super) cluster: String,
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) pod_uid: String,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) node: String,
    pub(super) boot: Boot,
}

impl PodIdentity {
    /// The IP families that the Services use and in which this pod has an address.
    pub(super) fn families(&self, services: &ServiceSettings) -> Vec<IpFamily> {
        let own = self.addresses.iter().map(IpFamily::of);
        own.filter(|family| services.families.iter().any(|name| name == family.as_str())).collect()
    }

    pub(super) fn is_only_target(&self, slice: &SliceState) -> bool {
        slice.points_only_at(&self.pod_uid, &self.addresses)
    }

    pub(super) fn target(&self) -> EndpointTarget {
        EndpointTarget {
            pod: self.pod.clone(),
            uid: self.pod_uid.clone(),
            addresses: self.addresses.clone(),
            node: self.node.clone(),
            zone: None,
        }
    }
}

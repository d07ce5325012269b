//! Watches the EndpointSlices of one Service, which has one slice per IP family.

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kubernetes::endpoint_slices::{IpFamily, slice_name};
use kubernetes::watch::{Lookup, Watch, WatchClient};

#[derive(Default)]
pub(super) struct SliceWatches(Vec<(IpFamily, String, Watch<EndpointSlice>)>);

impl SliceWatches {
    /// Watches the slices of this Service, and stops any other watches.
    pub(super) fn watch(
        &mut self,
        client: &WatchClient,
        namespace: &str,
        service: &str,
        families: &[IpFamily],
    ) {
        self.0.retain(|(family, name, _)| families.contains(family) && *name == slice_name(service, *family));
        for family in families {
            if self.0.iter().all(|(watched, ..)| watched != family) {
                let name = slice_name(service, *family);
                self.0.push((*family, name.clone(), Watch::named(client.clone(), namespace, &name)));
            }
        }
    }

    pub(super) fn slices(&self) -> impl Iterator<Item = (IpFamily, Lookup<EndpointSlice>)> {
        self.0.iter().map(|(family, name, watch)| (*family, watch.state().lookup(name)))
    }
}

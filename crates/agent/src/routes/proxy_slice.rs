//! Decides when the EndpointSlices of the session proxy's Service must be written (K1).
//!
//! They are never emptied: a leader that hears no proxy may be the one that is cut off, and clients lose nothing
//! by trying the last known proxies. A failed write delays only its own repetition, so that a missing permission
//! cannot keep `pgread`, the labels and the status from being written.

use ha::{Epoch, Instant};
use kubernetes::endpoint_slices::{EndpointTarget, IpFamily, SliceRoute};
use kubernetes::watch::WatchClient;

use super::RETRY_INTERVAL;
use super::debounced_slice::DebouncedSlice;

#[derive(Default)]
pub(super) struct ProxySlice {
    pub(super) serving: Vec<EndpointTarget>,
    slice: DebouncedSlice,
    not_before: Instant,
}

impl ProxySlice {
    /// Those of the Service's families in which a proxy has an address.
    pub(super) fn families(&self, of_service: &[IpFamily]) -> Vec<IpFamily> {
        let addresses = || self.serving.iter().flat_map(|proxy| &proxy.addresses);
        of_service
            .iter()
            .copied()
            .filter(|family| addresses().any(|it| IpFamily::of(it) == *family))
            .collect()
    }

    pub(super) fn written(&self) -> &[EndpointTarget] {
        self.slice.written()
    }

    pub(super) fn watch(&mut self, client: &WatchClient, route: &SliceRoute, families: &[IpFamily]) {
        self.slice.watches.watch(client, &route.namespace, &route.service, families);
    }

    /// Returns the proxies to write now, if any.
    pub(super) fn due(&mut self, epoch: Epoch, now: Instant) -> Option<Vec<EndpointTarget>> {
        let due = self.slice.due(epoch, self.serving.clone(), now);
        due.filter(|targets| !targets.is_empty() && now >= self.not_before)
    }

    /// `written` is `None` if the write failed.
    pub(super) fn set_outcome(&mut self, epoch: Epoch, written: Option<Vec<EndpointTarget>>, now: Instant) {
        match written {
            Some(targets) => self.slice.set_written(epoch, targets, now),
            None => self.not_before = now.after(RETRY_INTERVAL),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::millis;

    #[test]
    fn no_slice_is_emptied_and_a_failed_write_leaves_time_for_other_writes() {
        let mut slice = ProxySlice::default();
        assert_eq!(slice.due(Epoch(1), millis(0)), None);
        let (pod, uid, node) = ("proxy".to_owned(), "uid".to_owned(), "node".to_owned());
        let addresses = vec!["10.0.0.1".parse().unwrap()];
        slice.serving = vec![EndpointTarget { pod, uid, addresses, node, zone: None }];
        assert_eq!(slice.families(&[IpFamily::V6, IpFamily::V4]), [IpFamily::V4]);
        assert_eq!(slice.due(Epoch(1), millis(0)).as_ref(), Some(&slice.serving));
        slice.set_outcome(Epoch(1), None, millis(10));
        assert_eq!(slice.due(Epoch(1), millis(20)), None);
        assert_eq!(slice.due(Epoch(1), millis(1010)).as_ref(), Some(&slice.serving));
    }
}

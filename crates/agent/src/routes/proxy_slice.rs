//! Decides when the EndpointSlices of the session proxy's Service must be written (K1).
//!
//! They are never emptied: a leader that hears no proxy may be the one that is cut off, and clients lose nothing
//! by trying the last known proxies.

use ha::{Epoch, Instant};
use kubernetes::endpoint_slices::{EndpointTarget, IpFamily};

use super::debounced_slice::DebouncedSlice;

#[derive(Default)]
pub(super) struct ProxySlice {
    pub(super) serving: Vec<EndpointTarget>,
    pub(super) slice: DebouncedSlice,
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

    /// Returns the proxies to write now, if any.
    pub(super) fn due(&mut self, epoch: Epoch, now: Instant) -> Option<Vec<EndpointTarget>> {
        let due = self.slice.due(epoch, self.serving.clone(), now);
        due.filter(|targets| !targets.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::millis;

    #[test]
    fn no_slice_is_emptied() {
        let mut slice = ProxySlice::default();
        assert_eq!(slice.due(Epoch(1), millis(0)), None);
        let (pod, uid, node) = ("proxy".to_owned(), "uid".to_owned(), "node".to_owned());
        let addresses = vec!["10.0.0.1".parse().unwrap()];
        slice.serving = vec![EndpointTarget { pod, uid, addresses, node, zone: None }];
        assert_eq!(slice.families(&[IpFamily::V6, IpFamily::V4]), [IpFamily::V4]);
        assert_eq!(slice.due(Epoch(1), millis(0)).as_ref(), Some(&slice.serving));
    }
}

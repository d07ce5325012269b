//! Reads the slice of `pgwrite` while PostgreSQL is still being promoted.
//!
//! A long-running standby has no open connection to the API server. Opening one takes about 50 ms on a busy node, just
//! when every client waits for this slice. Publishing must never wait for this read, and only uses it as the version to
//! write over ([`Slices::publish_over`], S5).

use std::future::Future;

use ha::Epoch;
use kubernetes::endpoint_slices::{IpFamily, Route, SliceState, Slices};
use tokio::task::JoinHandle;

/// At most one read for each epoch.
#[derive(Debug, Default)]
pub(super) struct SlicePrefetch {
    epoch: Option<Epoch>,
    look: Option<JoinHandle<Option<SliceState>>>,
}

impl SlicePrefetch {
    /// Starts the read, unless there was one for this epoch.
    pub(super) fn start(&mut self, epoch: Epoch, slices: &Slices, route: &Route, family: IpFamily) {
        if self.epoch == Some(epoch) {
            return;
        }
        let (slices, route) = (slices.clone(), route.clone());
        self.epoch = Some(epoch);
        // After an error, and if there is no slice, publishing reads for itself.
        self.look = Some(tokio::spawn(async move { slices.read(&route, family).await.ok().flatten() }));
    }

    /// The slice that was read for this epoch; none if the read has not ended.
    pub(super) fn take_result(&mut self, epoch: Epoch) -> impl Future<Output = Option<SliceState>> + use<> {
        let look = self.look.take().filter(|look| self.epoch == Some(epoch) && look.is_finished());
        async move { look?.await.ok().flatten() }
    }
}

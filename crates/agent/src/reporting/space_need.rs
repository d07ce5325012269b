//! Decides whether the member has outgrown a volume that grows by itself, and counts what it stores.

use std::time::Duration;

use postgres::files::volume::{VolumeSpace, VolumeUsage};
use tokio::time::Instant;

use crate::server::local_server::LocalServer;

/// How often the sizes of all files are added up, for a shared file system or for the operator.
const COUNT_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct SpaceNeed {
    counted: Option<(Instant, u64)>,
    has_count_failed: bool,
}

impl SpaceNeed {
    /// `size` is what Kubernetes reports for the volume, and `space` a later measurement.
    /// Returns the size that is too small.
    pub(super) async fn outgrown(
        &mut self,
        server: &LocalServer,
        size: u64,
        space: VolumeSpace,
    ) -> Option<u64> {
        let expected = server.volume.expected_bytes();
        let is_outgrown_by = |used: u64| used.max(expected) >= size.min(space.size) / 5 * 4;
        // A volume that is a plain directory measures as the whole disk, with what others have stored there.
        let is_shared = space.size > size;
        let is_outgrown = is_outgrown_by(space.size.saturating_sub(space.free))
            && (!is_shared || is_outgrown_by(self.count_files(server).await));
        is_outgrown.then_some(size_in_effect(size, space.size))
    }

    /// The bytes on the volume, if the operator asks for them and they are known. They are rounded up, so that
    /// the cluster's status changes less often.
    pub(super) async fn used_bytes(&mut self, server: &LocalServer) -> Option<u64> {
        if !server.must_report_usage() {
            return None;
        }
        let bytes = self.count_files(server).await;
        (!self.has_count_failed).then(|| bytes.next_multiple_of(1 << 20))
    }

    /// After an error, the last result stays.
    async fn count_files(&mut self, server: &LocalServer) -> u64 {
        let known = self.counted.map_or(0, |(_, bytes)| bytes);
        if self.counted.is_some_and(|(at, _)| at.elapsed() < COUNT_INTERVAL) {
            return known;
        }
        let usage = VolumeUsage::of(&server.layout).await.inspect_err(|error| {
            tracing::warn!(error = telemetry::report(error), "the usage of the volume could not be measured");
        });
        self.has_count_failed = usage.is_err();
        let bytes = usage.map_or(known, |usage| usage.data + usage.wal + usage.diverged);
        self.counted = Some((Instant::now(), bytes));
        bytes
    }
}

/// A file system is a little smaller than its disk. One that is much smaller has not followed the last expansion,
/// so a further one would only cost money.
fn size_in_effect(size: u64, file_system: u64) -> u64 {
    if file_system >= size / 10 * 7 { size } else { file_system }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_lags_behind_reports_its_own_size() {
        assert_eq!(
            [900, 50_000, 666].map(|file_system| size_in_effect(1000, file_system)),
            [1000, 1000, 666]
        );
    }
}

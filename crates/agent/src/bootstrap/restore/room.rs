//! Lets a volume that grows by itself get large enough for a backup, before the copy begins.
//!
//! A copy is faster than an expansion, and the manifest still has the size that the lost cluster began with.

use std::time::Duration;

use anyhow::bail;
use tokio::time::Instant;

use crate::member::act_progress::ActProgress;
use crate::server::local_server::LocalServer;
use crate::server::measured_volume::ExpectedData;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Keep the result until the copy has ended.
pub(super) async fn wait_for_room<'a>(
    server: &'a LocalServer,
    progress: &ActProgress,
    backup_bytes: u64,
) -> anyhow::Result<ExpectedData<'a>> {
    let expected = server.volume.expect_data(backup_bytes);
    // The rest is for the file system and the first WAL.
    let needed = backup_bytes.saturating_add(backup_bytes / 10);
    let (mut known, mut grown_at) = (0, Instant::now());
    while let Some(space) = server.growing_size().and(server.volume.space()).filter(|it| it.size < needed) {
        if space.size != known {
            (known, grown_at) = (space.size, Instant::now());
            progress.note("waiting for the volume to grow", known, Some(needed));
        }
        if grown_at.elapsed() >= STALL_TIMEOUT {
            // The next attempt needs the room too, and `StorageLow` must not change in between.
            std::mem::forget(expected);
            bail!(
                "the backup needs {} MiB, and the volume has stayed at {} MiB; the condition StorageLow says \
                 why. If the storage allows only a few expansions, raise {} to the whole size",
                needed >> 20,
                known >> 20,
                server.size_field()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(expected)
}

//! Writes checkpoints before a planned stop, while clients are still served.
//!
//! PostgreSQL serves no clients during the shutdown checkpoint, and earlier checkpoints shorten that outage.

use std::time::Duration;

use postgres::server::checkpoint::{CheckpointError, checkpoint, has_much_to_write, paced_checkpoint};
use tokio::time::Instant;

use crate::member::Member;

/// If a checkpoint takes at most this long, the next one will be short, too.
const SHORT_CHECKPOINT: Duration = Duration::from_secs(1);
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const WORK: &str = "writing a checkpoint before the stop";

/// Writes checkpoints at full speed, which can make commits wait.
pub(crate) async fn write_until_short(member: &Member) -> Result<(), CheckpointError> {
    repeat_until_short(|| checkpoint(&member.server.layout, member.sample_server_work(WORK, STALL_TIMEOUT)))
        .await
}

/// Writes most of a primary's dirty pages without making commits wait. Writes nothing if there are only few.
pub(crate) async fn write_paced(member: &Member) -> Result<(), CheckpointError> {
    let layout = &member.server.layout;
    repeat_until_short(|| async {
        if has_much_to_write(layout).await? {
            paced_checkpoint(layout, member.sample_server_work(WORK, STALL_TIMEOUT)).await?;
        }
        Ok(())
    })
    .await
}

/// Removes the checkpoints' progress from the member's status, also when their task is aborted.
pub(crate) struct ForgetProgress<'a>(pub(crate) &'a Member);

impl Drop for ForgetProgress<'_> {
    fn drop(&mut self) {
        self.0.act_progress.forget();
    }
}

/// Repeats checkpoints until one is short, or takes more than half as long as the previous one. In the second
/// case, clients dirty pages about as fast as the disk writes them, so more checkpoints would not help.
async fn repeat_until_short<F>(write: impl Fn() -> F) -> Result<(), CheckpointError>
where
    F: Future<Output = Result<(), CheckpointError>>,
{
    let mut last = Duration::MAX;
    loop {
        let began = Instant::now();
        write().await?;
        let took = began.elapsed();
        if took <= SHORT_CHECKPOINT || took > last / 2 {
            return Ok(());
        }
        last = took;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn checkpoints_end_when_one_is_short_or_clients_keep_up_with_them() {
        for (seconds, expected) in
            [([0, 9, 9, 9], 1), ([80, 8, 1, 9], 3), ([80, 60, 9, 9], 2), ([80, 20, 15, 1], 3)]
        {
            let written = Cell::new(0);
            let write = || async {
                tokio::time::sleep(Duration::from_secs(seconds[written.replace(written.get() + 1)])).await;
                Ok(())
            };
            repeat_until_short(write).await.unwrap();
            assert_eq!(written.get(), expected, "{seconds:?}");
        }
    }
}

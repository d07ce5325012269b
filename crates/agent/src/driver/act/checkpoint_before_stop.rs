//! Checkpoints before a planned stop, while clients are served.
//!
//! PostgreSQL serves nobody during the shutdown checkpoint. Earlier checkpoints leave less for that one to write.

use std::time::Duration;

use postgres::checkpoint::{CheckpointError, checkpoint};

use crate::clock;
use crate::driver::context::Context;

/// After a checkpoint as short as this the next one is short, too.
const SHORT: Duration = Duration::from_secs(1);
/// How long a checkpoint may go without writing anything.
const STALLED: Duration = Duration::from_secs(60);

/// Writes checkpoints until one is short, or not much shorter than the one before: clients go on writing, and the
/// disk cannot do better then.
pub(crate) async fn write_until_short(context: &Context) -> Result<(), CheckpointError> {
    let mut last = Duration::MAX;
    loop {
        let began = clock::now();
        checkpoint(
            &context.layout,
            context.sample_server_work("writing a checkpoint before the stop", STALLED),
        )
        .await?;
        let took = clock::now().since(began);
        if took <= SHORT || took > last / 2 {
            return Ok(());
        }
        last = took;
    }
}

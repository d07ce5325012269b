//! Gives every primary the [files](fork_segments) that members on earlier timelines stream from.
//!
//! The probe starts this work, because it sees a primary however that came about. The work cannot wait for the
//! gate to open, since the gate may be waiting for such a member.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use ha::{Bootstrap, Timeline};
use postgres::files::durable::run_in_order;
use postgres::wal::fork_segments;
use postgres::wal::timeline_history::History;

use crate::server::local_server::LocalServer;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct ForkSegments {
    /// The run of PostgreSQL for which the work has begun.
    run: Option<u64>,
}

impl ForkSegments {
    /// Supplies the files in the background, once in each run. `timeline` is the one that the primary writes.
    pub(super) fn supply_once(&mut self, server: &Arc<LocalServer>, timeline: Timeline) {
        let run = server.facts.get().run;
        if self.run == Some(run) || server.promise.get().bootstrap != Bootstrap::Member {
            return;
        }
        self.run = Some(run);
        let server = Arc::clone(server);
        tokio::spawn(async move {
            while server.facts.get().run == run
                && let Err(error) = supply(&server, timeline).await
            {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "members on earlier timelines may be unable to follow"
                );
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
    }
}

#[allow(clippy::disallowed_methods, reason = "on another thread")]
async fn supply(server: &LocalServer, timeline: Timeline) -> anyhow::Result<()> {
    let size = server.segment_size().await?;
    let wal = server.layout.wal();
    // The order keeps a late write out of a directory that is being rewound.
    run_in_order(move || {
        let history = History::load(&wal, timeline)?.context("the timeline has no history file")?;
        anyhow::Ok(fork_segments::supply(&wal, &history, size)?)
    })
    .await?
}

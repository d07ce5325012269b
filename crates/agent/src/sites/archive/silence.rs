//! Tells a slow store from a silent one.

use std::path::Path;
use std::time::Duration;

use backup::{Info, PgBackRest};
use tokio::time::{sleep, timeout};

use crate::backups::reading::backup_files::measure;

const PROBE_PAUSE: Duration = Duration::from_secs(10);
const PROBE_PATIENCE: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("it does not answer")]
pub(crate) struct Silent;

/// Runs `work` for as long as the store answers a small request beside it, or the local directory `into`
/// changes its size. A fixed timeout would give up a slow store, and pgBackRest retries a lost one for
/// minutes.
pub(crate) async fn unless_silent<T>(
    store: &PgBackRest,
    into: Option<&Path>,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        done = Box::pin(work) => done,
        () = Box::pin(wait_for_silence(store, into)) => Err(Silent.into()),
    }
}

async fn wait_for_silence(store: &PgBackRest, into: Option<&Path>) {
    loop {
        sleep(PROBE_PAUSE).await;
        let before = received(into).await;
        if timeout(PROBE_PATIENCE, wait_for_answer(store)).await.is_err() && received(into).await == before {
            return;
        }
    }
}

pub(crate) async fn wait_for_answer(store: &PgBackRest) {
    // No archive has this version, so the answer is as short as one can be.
    while store.archived_timelines(&Info::of_major(0)).await.is_err() {
        sleep(RETRY_PAUSE).await;
    }
}

async fn received(into: Option<&Path>) -> Option<u64> {
    measure(into?.to_owned()).await.ok()
}

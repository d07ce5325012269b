//! Shared support for tests on real servers. Each member has one server in a temporary directory, and members
//! connect to each other over loopback with TLS.

mod lab;
mod member;
mod processes;
mod replication;
pub(crate) mod runner;
mod sql;

use std::time::{Duration, Instant};

pub(crate) use lab::{PgLab, copy_below};
pub(crate) use member::{PgMember, ShutdownMode, user_parameters};
pub(crate) use processes::{is_alive, send_signal, wait_for_child, wait_gone, wait_until_unused};
pub(crate) use replication::{any_of, control_timeline, flushed_by, promote};
pub(crate) use runner::each_major;
pub(crate) use sql::{INSERT, TestQueries, WaitingCommit, connect};

/// The timeout of each step. It is generous because it only has to catch a hang.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout of operations that write a whole data directory: `initdb`, clones and rewinds.
pub(crate) const COPY_TIMEOUT: Duration = Duration::from_secs(120);

/// How long an operation may go without progress. Some tests slow a process down by pausing it repeatedly.
/// `PATIENCE` is longer than one such pause, but shorter than the whole slowed operation.
pub(crate) const PATIENCE: Duration = Duration::from_millis(1500);

/// Polls until the condition holds, and panics after [`TIMEOUT`].
pub(crate) async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

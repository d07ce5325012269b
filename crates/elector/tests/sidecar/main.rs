//! Tests the sidecar as a process against a small mock API server with injectable faults.
//!
//! The tests also work on a slow machine: they poll with generous timeouts until an expected state appears,
//! and check at each poll that no forbidden state has appeared.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that fails says so by panicking, in its helpers too"
)]

mod api;
#[path = "../support/process.rs"]
mod process;

mod credentials;
mod defects;
mod input;
mod run;
mod step_down;

use std::time::Duration;

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

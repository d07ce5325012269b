//! Tests the sidecar as a process against a small mock API server with injectable faults.
//!
//! No test needs a fast machine: tests wait for expected states with generous timeouts, and check for forbidden states
//! at each poll.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that fails says so by panicking, in its helpers too"
)]

mod api;
mod process;

mod credentials;
mod defects;
mod input;
mod run;

//! Tests the elector against a real etcd, kube-apiserver and kube-controller-manager, without nodes.
//!
//! `cargo xtask test operator` starts the API server and sets `MATRIARCH_API_SERVER_KUBECONFIG`. Without that
//! variable, every test fails. Each test has its own namespace. The tests also work on a slow machine: they
//! poll until an expected state appears, and check at each poll that no forbidden state has appeared.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that fails says so by panicking, in its helpers too"
)]

#[path = "../support/process.rs"]
mod process;
mod world;

mod elections;
mod examples;
mod input;
mod rights;
mod service;

use std::time::Duration;

/// The timeout of every wait. It is generous because it only has to catch a hang.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

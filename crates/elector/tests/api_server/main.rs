//! The elector against a real API server (etcd, kube-apiserver, kube-controller-manager; no node): part of the layer
//! `operator` of the tests.
//!
//! `cargo xtask test operator` starts the API server and sets `MATRIARCH_API_SERVER_KUBECONFIG`; without that variable
//! every test fails. Each test has its own namespace. No test needs a fast machine: tests wait for expected states and
//! check for forbidden ones at each poll.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that fails says so by panicking, in its helpers too"
)]

mod sidecar;
mod world;

mod elections;
mod examples;
mod input;
mod rights;
mod service;

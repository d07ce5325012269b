//! The operator against a real API server (etcd, kube-apiserver, kube-controller-manager; no node): the layer
//! `operator` of the tests.
//!
//! Run by `cargo xtask test operator`, which starts the API server and names its kubeconfig in
//! `MATRIARCH_API_SERVER_KUBECONFIG`; without it every test fails and says so. Each test has a namespace and an
//! operator of its own; pods never run: [`fake_agents`] plays kubelet and agents.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that fails says so by panicking, in its helpers too"
)]

mod dump;
mod operator_process;
mod traffic;

mod adapters;
mod backups;
mod corrections;
mod crash;
mod deletion;
mod drift;
mod drills;
mod election;
mod network_policy;
mod objects;
mod paused;
mod policies;
mod quiet;
mod rebuild;
mod record;
mod roll_out;
mod slices;
mod specs;
mod stale;
mod storage;

use operator_tests::{fake_agents, wait, world};

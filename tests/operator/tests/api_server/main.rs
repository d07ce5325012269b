//! Tests the operator against etcd, kube-apiserver and kube-controller-manager, without nodes.
//!
//! `cargo xtask test operator` starts the control plane and puts the path of its kubeconfig into
//! `MATRIARCH_API_SERVER_KUBECONFIG`. Without that variable every test fails. Each test has its own namespace
//! and operator. Pods never run, so [`fake_agents`] simulates the kubelets and the agents.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that fails says so by panicking, in its helpers too"
)]

mod dump;
mod fixtures;
mod operator_process;
mod traffic;

mod adapters;
mod adoption;
mod backups;
mod certificates;
mod common_metadata;
mod copies;
mod corrections;
mod crash;
mod deletion;
mod diverged_wal;
mod drift;
mod drills;
mod durability;
mod duties;
mod election;
mod gitops;
mod hold;
mod import;
mod lost_secrets;
mod major_upgrade;
mod network_policy;
mod objects;
mod paused;
mod policies;
mod pools;
mod proxy;
mod pull_secrets;
mod quiet;
mod rebuild;
mod record;
mod requests;
mod role_secret;
mod roll_out;
mod services;
mod sites;
mod slices;
mod specs;
mod stale;
mod storage;
mod stores;
mod unreadable;

use operator_tests::{fake_agents, wait, world};

//! Shared code of the operator's tests and benchmarks: a namespace in an API server without nodes, and
//! simulated kubelets and agents.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::missing_panics_doc,
    reason = "a test that cannot go on says so by panicking"
)]

pub mod fake_agents;
pub mod wait;
pub mod world;

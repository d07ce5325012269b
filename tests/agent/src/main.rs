//! Crash tests of the agent: they kill it after each step whose effect is visible outside the process.
//!
//! Each cluster has two members on loopback addresses, with real supervisors, agents and PostgreSQL, and an
//! [`api_server`]. Each cluster runs every scenario once. The first cluster is the reference: no agent is
//! killed, and it shows which steps a scenario has and in which state it ends. In the other clusters, the
//! agent is killed after one step of each scenario, and its supervisor restarts it. These clusters must end
//! in the same state as the reference, including the files, and must hold every acknowledged row exactly
//! once.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test that fails says so by panicking"
)]

mod authority;
mod corrections;
mod crash_scenarios;
mod databases;
mod full_volumes;
mod hba_secret;
mod passwords;
mod slow;
mod state;
mod strangers;
mod suite;
mod test_cluster;
mod writer;

use agent_tests::{api_server, member, objects, scratch, steps, under_test};

fn main() -> std::process::ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("supervise" | "run") => under_test::main(),
        Some("full") => full_volumes::main(),
        Some(full_volumes::INSIDE) => full_volumes::inside(),
        _ => suite::main(),
    }
}

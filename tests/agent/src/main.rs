//! Crash tests that kill the agent after each *step*: an action with an outside effect, like writing a file.
//!
//! Each cluster has an [`api_server`] and two members on loopback, with real supervisors, agents and
//! PostgreSQL. The *reference* cluster runs each scenario, such as a failover, without a kill. In every other
//! cluster, an agent is killed after a chosen step of each scenario, and its supervisor restarts it. That
//! cluster must reach the reference's final state and files, and hold every acknowledged row exactly once.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test that fails says so by panicking")]

mod authority;
mod backups;
mod collations;
mod corrections;
mod crash_scenarios;
mod crashes;
mod databases;
mod dirty_pages;
mod faults;
mod hba_secret;
mod logical_slots;
mod passwords;
mod pools;
mod proxy;
mod slow;
mod state;
mod strangers;
mod subscriptions;
mod suite;
mod test_cluster;
mod writer;

use agent_tests::{api_server, member, objects, scratch, steps, under_test};

fn main() -> std::process::ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("supervise" | "run" | "archive" | "fetch") => under_test::main(),
        Some("dirty-pages-bench") => dirty_pages::benchmark(),
        Some("proxy-bench") => proxy::bench::main(),
        Some("with-proxy") => proxy::with_proxy::main(),
        Some(proxy::PROCESS) => ::proxy::main(std::env::args_os().skip(1)),
        _ => suite::main(),
    }
}

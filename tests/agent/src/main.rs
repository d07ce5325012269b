//! Tests of real supervisors, agents and PostgreSQL. Each cluster has an [`api_server`] and members on loopback.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test that fails says so by panicking")]

mod authority;
mod backups;
mod benchmarks;
mod collations;
mod corrections;
mod crash_scenarios;
mod crashes;
mod databases;
mod dirty_pages;
mod faults;
mod hba_secret;
mod import;
mod logical_slots;
mod major_upgrade;
mod parameters;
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
        Some("supervise" | "run" | "archive" | "fetch" | "next" | "next-program") => under_test::main(),
        Some(name) if name.ends_with("-bench") => benchmarks::run(name),
        Some("with-proxy") => proxy::with_proxy::main(),
        Some(proxy::PROCESS) => ::proxy::main(std::env::args_os().skip(1)),
        _ => agent::supervisor::next_container::run_if_forwarder().unwrap_or_else(suite::main),
    }
}

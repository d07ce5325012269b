//! The agent in every PostgreSQL pod.
//!
//! The binary has these subcommands:
//! - `install` copies the binary into the pod.
//! - `time-zones` copies the time zones of PostgreSQL's image, and adds their old names.
//! - `run` is the agent itself, which takes part in the election and controls PostgreSQL.
//! - `supervise` is the supervisor (PID 1), which keeps working when the agent is broken. It holds the
//!   volume's lock, answers the liveness probe, and kills every PostgreSQL process when the agent does not
//!   respond.
//! - `archive` and `fetch` are PostgreSQL's `archive_command` and `restore_command`.
//! - `next` runs the programs of the new major version during an upgrade, in a container of its own.
//! - `record` prints the cluster's record.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests have no heartbeat"))]

mod acts;
mod backups;
mod bootstrap;
#[allow(clippy::disallowed_methods, reason = "other processes")]
pub mod cli;
pub mod clock;
pub mod configuration;
mod databases;
mod delayed;
mod driver;
#[cfg(test)]
mod fixtures;
mod major_upgrade;
mod member;
pub mod peers;
mod protocol_state;
mod proxies;
pub mod reporting;
mod routes;
pub mod server;
mod sites;
#[allow(clippy::disallowed_methods, reason = "another process")]
pub mod supervisor;

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

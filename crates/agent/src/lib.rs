//! The agent in every PostgreSQL pod.
//!
//! One binary has several subcommands: `install` copies it into the pod, `supervise` is PID 1, `run` is the
//! agent itself, which takes part in the election and controls PostgreSQL, and `record` prints the cluster's
//! record. The supervisor keeps working when the agent is broken. It holds the volume's lock, answers the
//! liveness probe, and kills every PostgreSQL process when the agent does not respond.

mod api_request_metrics;
pub mod archive_command;
pub mod cli;
pub mod clock;
pub mod config;
pub mod control;
pub mod driver;
pub mod http;
pub mod install;
pub mod peers;
pub mod postmaster;
mod record_export;
pub mod run;
pub mod supervisor;

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

//! Manages one local PostgreSQL server (major versions 15 to 19).
//!
//! This crate knows the files, processes and SQL of a server, and the PostgreSQL behavior that the protocol
//! relies on (P1–P30 in `docs/development/protocol-facts.md`). It knows nothing about elections or
//! Kubernetes. Every wait ends at a timeout or when the work stalls ([`command::stall`]). A file that must survive a
//! crash is flushed together with its directory. A state that could not be observed is reported as unknown,
//! never as a default value.
//!
//! | module | content |
//! |---|---|
//! | [`files`] | where files and programs are, and how much space is left |
//! | [`settings`] | configuration files, and how a server applies them |
//! | [`server`] | start, observe and query a server |
//! | [`command`] | PostgreSQL's own programs |
//! | [`wal`] | timelines and the write-ahead log |
//! | [`failover`], [`replication`] | the steps of a failover, standbys and slots |
//! | [`catalog`] | what is created in the database |
//! | [`upgrade`] | conversion to a newer major version |
//! | [`verification`] | verification of a restored database |

pub mod catalog;
pub mod command;
pub mod failover;
pub mod files;
pub mod replication;
pub mod server;
pub mod settings;
pub mod steps;
pub mod upgrade;
pub mod verification;
pub mod wal;

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

pub use files::binaries::{Binaries, Major};
pub use files::layout::Layout;
pub use server::session::Session;

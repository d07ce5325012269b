//! Compares the simulator's model of PostgreSQL with real servers.
//!
//! The same random operations are applied to the model and to the servers (modules `plan` and `operation`).
//! After each operation, the following must become equal on both sides (modules `observation` and `compare`):
//!
//! - each server's state, timeline, timeline history, and the timeline in its control file;
//! - the rows that a new session reads, and the outcome of every transaction;
//! - each standby's upstream, and how many rows the standby has confirmed as flushed.
//!
//! The model computes the final state of each operation immediately. Real servers get a generous timeout to
//! reach that state, so that a slow machine does not fail the test. If a sequence of operations shows a
//! difference, the test shrinks the sequence to the operations that cause the difference.
//!
//! `cargo xtask differential --seed N` shows one sequence, and `--sequences 500` is a long run. A difference
//! means that the model must be corrected, because the simulator proves the protocol only against it.
//! `docs/development/protocol-tests.md` lists the known differences that remain.

mod client;
pub mod compare;
pub mod directed;
pub mod observation;
pub mod operation;
pub mod plan;
pub mod real_servers;
mod relay;
mod server;

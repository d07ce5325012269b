//! Compares the simulator's model of PostgreSQL with real servers.
//!
//! The same random operations are applied to both (`plan`, `operation`). After each operation, all observable
//! state must become equal (`observation`, `compare`):
//!
//! - each server's state, timeline, timeline history, and the timeline in its control file;
//! - the rows that a new session reads, and the outcome of every transaction;
//! - each standby's upstream, and how many rows the standby has confirmed as flushed.
//!
//! The model gives the settled state at once. Real servers get a generous timeout to reach it, so that a slow
//! machine does not fail the test. A sequence that shows a difference is shrunk to the operations that cause
//! it.
//!
//! `cargo xtask differential --seed N` shows one sequence, and `--sequences 500` is a long run. A difference
//! means that the model must be corrected (`docs/decisions/0009-where-the-model-differed.md`).
//! `docs/protocol-tests.md` lists the remaining differences.

mod client;
pub mod compare;
pub mod directed;
pub mod observation;
pub mod operation;
pub mod plan;
pub mod real_servers;
mod relay;
mod server;

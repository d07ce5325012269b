//! Acts are operations on PostgreSQL: each module carries out one protocol action or maintenance task.
//!
//! Every act follows these rules:
//! - It checks its precondition again just before its irreversible step.
//! - It flushes each change of the promise file before anything depends on that change.
//! - It may be cancelled at any await. So before it changes something in PostgreSQL, it marks what the agent
//!   knows about that thing as unknown (in [`crate::server::server_facts`]).
//! - It is idempotent: repeating a successful act changes nothing.

pub(crate) mod collations;
pub(crate) mod promises;
mod record_checks;
pub(crate) mod repair;
pub(crate) mod replication;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod upkeep;

//! What all parts of the agent share about this member. Nothing here imports a feature.

mod diverged_wal;
pub(crate) mod findings;

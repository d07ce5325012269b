//! What all parts of the agent share about this member. Nothing here imports a feature.

pub(crate) mod act_progress;
pub(crate) mod context;
mod diverged_wal;
pub(crate) mod findings;
pub(crate) mod first_checkpoint;
pub(crate) mod futile_clones;

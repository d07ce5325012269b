//! The acts that give a member a data directory that can follow the leader.

mod archived_history;
pub(crate) mod catch_up;
pub(crate) mod clone;
mod clone_from_backup;
mod fork_point;
pub(crate) mod harmless_wal;
pub(crate) mod rewind;
pub(crate) mod upstream_after_rewind;

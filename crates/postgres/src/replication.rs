//! Replication: slots, `synchronous_standby_names`, walsenders, and conflicts between replay and queries.

pub mod conflicts;
pub mod slots;
pub mod standby_names;
pub mod standbys;

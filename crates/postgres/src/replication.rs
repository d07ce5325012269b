//! The sending side of replication: slots, `synchronous_standby_names` and walsenders.

pub mod slots;
pub mod standby_names;
pub mod standbys;

//! Replication: slots, `synchronous_standby_names`, walsenders, conflicts with queries, and a shadow's spool.

pub mod conflicts;
pub mod logical_slots;
pub mod slots;
pub mod spool;
pub mod standby_names;
pub mod standbys;
pub mod subscription_failures;
pub mod subscriptions;

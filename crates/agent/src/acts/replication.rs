//! The acts that change a running server's part in replication, and whom it admits.

mod copied_volumes;
pub(crate) mod follow;
pub(crate) mod gate;
pub(crate) mod logical_slots;
pub(crate) mod prepare_members;
pub(crate) mod promote;
mod rejecting_standby;
pub(crate) mod seal;
pub(crate) mod standby_names;

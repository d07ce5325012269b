//! The steps of a failover.

pub mod gate;
pub mod outgoing_gate;
pub mod promote;
pub mod seal;
pub mod standby_mode;

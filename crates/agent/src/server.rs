//! This member's PostgreSQL server and its volume: their state, and the tasks that observe them.

mod act_counters;
pub(crate) mod crash_loop;
pub(crate) mod faults;
pub(crate) mod local_server;
pub(crate) mod measured_volume;
pub(crate) mod planted_history;
pub(crate) mod postgres_probe;
pub mod postmaster;
pub(crate) mod postmaster_watchdog;
pub(crate) mod process_handle;
pub(crate) mod receiver_watchdog;
mod rejecting_standby;
pub(crate) mod server_facts;
mod session_pool;
pub(crate) mod stopped_server;

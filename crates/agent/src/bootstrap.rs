//! The acts that create a cluster's first data directory, empty, from a backup or from a running server.

mod checks;
mod earlier_backups;
mod first_start;
pub(crate) mod import;
pub(crate) mod init_attempt;
mod init_sql;
pub(crate) mod initialise;
mod other_members;
pub(crate) mod provision;
mod restore;

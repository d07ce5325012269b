//! The commands that connect a user to PostgreSQL.

pub(crate) mod exec;
pub(crate) mod forward;
pub(crate) mod psql;
pub(crate) mod target;

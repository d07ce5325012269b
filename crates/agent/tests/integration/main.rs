//! Tests of the agent's program and ports that need no PostgreSQL.
#![allow(clippy::disallowed_methods, reason = "tests have no heartbeat")]

mod archive_command;
mod http;
mod install;
mod peers;

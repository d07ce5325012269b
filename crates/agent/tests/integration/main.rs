//! Tests of the agent's program and ports that need no PostgreSQL.

mod archive_command;
mod http;
mod install;
mod peers;

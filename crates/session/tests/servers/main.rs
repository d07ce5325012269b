//! Checks the lexer and the scan of functions against real servers: `cargo xtask test postgres session_`.

#![expect(clippy::unwrap_used, reason = "these are tests")]

mod server;
mod session_functions;
mod session_sql;

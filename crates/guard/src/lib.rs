//! The commit guard, a library that every member's PostgreSQL preloads. While a commit waits for standbys, neither
//! a cancel nor a termination ends the wait. Tested by `crates/postgres/tests/servers/commit_guard.rs`.

#![no_std]

#[cfg(any(shared_library, clippy))]
mod hooks;

/// The shared library, for the processor that this crate is compiled for, and for every major version.
#[cfg(not(shared_library))]
pub static LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/guard.so"));

//! Runs real supervisors, agents and PostgreSQL servers on loopback addresses, with a small fake API server.
//! The crash tests and the overhead benchmark both use this library.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::missing_panics_doc,
    reason = "a test that cannot go on says so by panicking"
)]

pub mod api_server;
pub mod member;
pub mod next_image;
pub mod objects;
mod released_agent;
pub mod scratch;
pub mod steps;
pub mod under_test;

//! The numbered facts of PostgreSQL on which the protocol relies, on every major version. These tests check PostgreSQL
//! itself rather than our functions, so they fail if a release changes a fact (§8).

mod cascade;
mod commit;
mod position;
mod process;
mod promotion;
mod rewind;
mod stream;

//! The parts of a reconciliation, without an API server: each test gives them a cluster and objects, and checks what
//! they return.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod applier;
mod asynchronous;
mod backup;
mod build;
mod choices;
mod common;
mod databases;
mod dry_run;
mod lost_record;
mod platforms;
mod pod_template;
mod released;
mod rotation;
mod status;
mod superuser;
mod validate;

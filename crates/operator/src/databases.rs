//! Forwards PostgresRoles and PostgresDatabases to their cluster's leader, whose agent applies them with SQL.
//!
//! The leader gets all of a cluster's roles and databases as one list, so one reconciliation handles them
//! all. This work has its own controller, so that it cannot delay the reconciliation of clusters. The
//! controller makes no API requests for a cluster that has neither kind of resource.

mod admission;
mod checked_verifiers;
mod conditions;
mod context;
mod controller;
mod databases_secret;
mod drops;
mod failures;
mod finalizer;
mod login_secret;
mod recent_reads;
mod reconcile;
mod requests;
mod resource;
mod role_request;
mod status;

pub use context::DatabasesContext;
pub use reconcile::{Error, reconcile_resources};

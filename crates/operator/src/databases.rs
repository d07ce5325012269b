//! Forwards PostgresRoles and PostgresDatabases to the leader of their cluster, whose agent creates them.
//!
//! One reconciliation handles all of these resources for one cluster, because the leader gets them as one
//! list. The resources have their own controller, so that they cannot delay the reconciliation of clusters. A
//! cluster without such resources causes no API requests. The operator itself runs no SQL.

mod conditions;
mod context;
mod controller;
mod databases_secret;
mod finalizer;
mod login_secret;
mod reconcile;
mod requests;
mod resource;

pub use context::DatabasesContext;
pub use controller::run_controller;
pub use reconcile::{Error, reconcile_resources};

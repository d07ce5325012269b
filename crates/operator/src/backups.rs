//! Shows each backup as a PostgresBackup, passes requests for new backups to the leader, and runs restore drills.
//!
//! The leader reports its repositories' content in the status of the PostgresCluster, so members need no right to
//! PostgresBackups. Backups have a controller of their own, so that they cannot delay the reconciliation of clusters.
//! The operator itself never reads a repository, and removes no backup from it.

mod controller;
mod drill;
mod plan;
mod reconcile;

pub use controller::run_controller;
pub use reconcile::{BackupsContext, Error, reconcile_backups};

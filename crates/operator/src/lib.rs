//! The operator: reconciles PostgresClusters, PostgresRoles, PostgresDatabases and PostgresBackups.
//!
//! [`reconcile`] turns a PostgresCluster into Kubernetes objects. It has five steps, each in its own module:
//! [`dereference`], [`validate`], [`build`], [`apply`] and [`status`]. A step uses only the modules of the
//! steps before it. [`databases`] handles roles and databases, and [`backups`] handles backups. Failovers
//! neither involve nor need the operator.

pub mod admission;
pub mod apply;
pub mod backups;
pub mod build;
pub mod config;
pub mod databases;
pub mod deletion;
pub mod dereference;
pub mod digest;
pub mod host_access;
pub mod http;
pub mod liveness;
pub mod lost_record;
pub mod metrics;
pub mod namespace_deletion;
mod ownership;
pub mod process;
pub mod program;
pub mod reconcile;
pub mod runner;
mod settings_entry;
mod site;
pub mod status;
mod unreadable;
pub mod validate;
pub mod watches;
mod writes;

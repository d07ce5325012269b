//! Archives WAL and backs up one PostgreSQL server with pgBackRest.
//!
//! This crate builds pgBackRest's configuration and arguments, and interprets its output. It knows nothing of
//! Kubernetes or the leader: the caller decides which files to archive and when to back up. Secrets are
//! written only to files of mode 0600 below the directory that the caller names. `tests/repository.rs` tests
//! the crate with a real PostgreSQL and a real S3 server.

mod configuration;
mod error;
mod error_text;
mod info;
mod installation;
mod private_files;
mod remote;
mod repository;
mod retention;

pub use configuration::{Azure, AzureKey, Gcs, Repository, S3, Server, Store};
pub use error::Error;
pub use info::{Archive, Backup, Info, LsnRange, Range, Sizes, Stored, Timestamps, Version};
pub use installation::Installation;
pub use private_files::Secret;
pub use remote::{Identity, Remote};
pub use repository::{Kind, PgBackRest};
pub use retention::Retention;

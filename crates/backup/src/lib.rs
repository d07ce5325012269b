//! Archive and backups of one PostgreSQL, by the program pgBackRest.
//!
//! Decides pgBackRest's configuration, its arguments, and what its answers mean. It knows neither Kubernetes nor who leads: the
//! caller says which files to archive and when to back up. Must never put a secret anywhere except into files of mode 0600
//! below the directory that the caller names. Proved by the tests of each module and, with a real PostgreSQL and a real S3
//! server, by `tests/repository.rs`.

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

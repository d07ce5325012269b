//! Archives WAL and backs up one PostgreSQL server with pgBackRest.
//!
//! This crate builds pgBackRest's configuration and arguments, and interprets its output. It knows nothing of
//! Kubernetes or the leader: the caller decides which files to archive and when to back up. Secrets are
//! written only to files of mode 0600 below the directory that the caller names. `tests/repository.rs` tests
//! the crate with a real PostgreSQL and a real S3 server.

mod advice;
mod archive;
mod configuration;
mod directory;
mod error;
mod error_text;
mod gaps;
mod info;
mod installation;
mod listing;
mod private_files;
mod remote;
mod repository;
mod restore;
mod retention;
mod segments;
mod site_files;
mod stanza;
mod versions;

pub use configuration::{
    Azure, AzureLogin, Gcs, GcsLogin, RepositoryConfig, S3, S3Login, Server, Store, aws_variables,
};
pub use directory::{DirectoryName, RestoredFrom, backup_time, is_plain_name};
pub use error::Error;
pub use info::{
    ArchiveInfo, BackupInfo, Info, LsnRange, PgBackRestVersion, Range, Sizes, Stored, Timestamps,
};
pub use installation::Installation;
pub use private_files::Secret;
pub use remote::{Remote, RemoteIdentity};
pub use repository::{BackupKind, PgBackRest};
pub use retention::RetentionPolicy;
pub use segments::ArchivedSegment;
pub use site_files::{SiteFile, SiteFileContent};
pub use versions::BackupTraces;

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

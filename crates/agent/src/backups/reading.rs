//! Reads backups and archived WAL, for all that builds a data directory from them.

pub(crate) mod backup_files;
pub(crate) mod chain;
pub(crate) mod directories;
pub(crate) mod lineage;
pub(crate) mod reach;
pub(crate) mod read_ahead;
pub(crate) mod source;
pub(crate) mod survey;

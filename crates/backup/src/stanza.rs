//! Prepares a repository for a database, and begins again in one that has lost an info file.
//!
//! `archive.info` and `backup.info` hold the keys of all other files, so pgBackRest cannot make them anew. One
//! of them is missing after an interrupted `stanza-create`, and both are after a lifecycle rule has removed the
//! last backup.

use crate::configuration::STANZA;
use crate::error::Error;
use crate::repository::{LONG_TIMEOUT, PgBackRest, SHORT_TIMEOUT};

/// The exit code of `stanza-create` if both info files are missing, but other files exist.
const EXIT_NOT_EMPTY: i32 = 40;
/// The exit code if another command holds a lock.
const EXIT_LOCKED: i32 = 50;
/// The exit code of `stanza-create` if one info file is missing.
const EXIT_FILE_MISSING: i32 = 55;
/// The two directories of a repository. Each has an info file of its name.
pub(crate) const PARTS: [&str; 2] = ["archive", "backup"];

impl PgBackRest {
    /// Prepares the repository for this database. Calling this again changes nothing. If an info file and its
    /// copy are missing and there is no backup, nothing can ever be restored, so the remains are removed.
    ///
    /// # Errors
    /// The store cannot be reached or written, or it holds another database. [`Error::InfoMissing`] if there
    /// are backups without an info file.
    pub async fn create_stanza(&self) -> Result<(), Error> {
        let created = self.run_stanza_create().await;
        // On a repository host, a running backup holds the lock, and waits for the WAL of our caller.
        if matches!(created, Err(Error::Failed { code: Some(EXIT_LOCKED), .. }))
            && self.find_missing_info().await?.is_none()
        {
            return Ok(());
        }
        if !matches!(created, Err(Error::Failed { code: Some(EXIT_NOT_EMPTY | EXIT_FILE_MISSING), .. })) {
            return created;
        }
        let Some(file) = self.find_missing_info().await? else { return created };
        if self.last_backup_label().await?.is_some() {
            return Err(Error::InfoMissing { file });
        }
        for part in PARTS {
            let arguments = ["--recurse".into(), format!("{part}/{STANZA}").into()];
            self.run_command("repo-rm", &arguments, LONG_TIMEOUT).await?;
        }
        self.run_stanza_create().await
    }

    async fn run_stanza_create(&self) -> Result<(), Error> {
        self.run_command("stanza-create", &["--no-online".into()], SHORT_TIMEOUT).await.map(drop)
    }

    async fn find_missing_info(&self) -> Result<Option<String>, Error> {
        for part in PARTS {
            let (directory, info) = (format!("{part}/{STANZA}"), format!("{part}.info"));
            let names = self.list_directory(&directory).await?;
            if !names.contains(&info) && !names.contains(&format!("{info}.copy")) {
                return Ok(Some(format!("{directory}/{info}")));
            }
        }
        Ok(None)
    }
}

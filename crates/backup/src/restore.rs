//! The pgBackRest commands that read backups and WAL back from a repository.

use std::ffi::OsString;
use std::path::Path;

use crate::error::Error;
use crate::repository::{LONG_TIMEOUT, PgBackRest};

/// The exit code for a backup that is not in the history of the target timeline.
const EXIT_OTHER_HISTORY: i32 = 58;
/// The exit code of `archive-get` for a file that was not archived.
const EXIT_NOT_FOUND: i32 = 1;

fn data_option(data: &Path) -> OsString {
    ["--pg1-path=".as_ref(), data.as_os_str()].into_iter().collect()
}

impl PgBackRest {
    /// Copies a backup into the directory `to`, where PostgreSQL can then recover along `timeline`. The
    /// directory must be empty, or hold the files of an interrupted call, which are not copied again.
    ///
    /// # Errors
    /// [`Error::OtherHistory`] if the backup is not in the history of `timeline`; nothing is copied then.
    /// A different error if the backup does not exist, or the directory holds something else.
    pub async fn restore(
        &self,
        backup: &str,
        timeline: u32,
        to: &Path,
        processes: usize,
    ) -> Result<(), Error> {
        // Restore even a backup with page checksum errors, because the user may want the damaged data. The
        // agent verifies the pages itself after WAL replay (B8).
        let options = [
            data_option(to),
            format!("--set={backup}").into(),
            format!("--target-timeline={timeline}").into(),
            "--no-checksum-page-error".into(),
            "--delta".into(),
            format!("--process-max={processes}").into(),
        ];
        match self.run_command("restore", &options, LONG_TIMEOUT).await {
            Err(Error::Failed { code: Some(EXIT_OTHER_HISTORY), .. }) => {
                Err(Error::OtherHistory { backup: backup.to_owned(), timeline })
            }
            other => other.map(drop),
        }
    }

    /// Copies a file from the archive into `data/pg_wal`. Returns false if the archive lacks the file.
    ///
    /// # Errors
    /// The store cannot be reached, or the file is damaged.
    pub async fn fetch(&self, file: &str, data: &Path) -> Result<bool, Error> {
        self.fetch_to(file, data, &data.join("pg_wal").join(file)).await
    }

    /// Like [`Self::fetch`], but writes to the path `to`. The archive must belong to the database in `data`.
    pub async fn fetch_to(&self, file: &str, data: &Path, to: &Path) -> Result<bool, Error> {
        // A large segment may take long. pgBackRest itself gives up if the store stops sending.
        let arguments = [data_option(data), file.into(), to.into()];
        match self.run_command("archive-get", &arguments, LONG_TIMEOUT).await {
            Err(Error::Failed { code: Some(EXIT_NOT_FOUND), .. }) => Ok(false),
            other => other.map(|_| true),
        }
    }
}

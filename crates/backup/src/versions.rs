//! Reads a repository as it was earlier, in a bucket that keeps the versions of overwritten and deleted files.

use jiff::Timestamp;

use crate::configuration::STANZA;
use crate::directory::backup_time;
use crate::error::Error;
use crate::repository::PgBackRest;

/// S3 gives this version to a file that was written while the bucket kept no versions.
const NO_VERSION: &str = "null";

/// What a cluster's directory shows of its backups at the time of [`PgBackRest::as_of`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupTraces {
    /// When each backup of any time began, such as `20261224-150150`, the oldest first. A store lists the
    /// directories of all versions.
    pub beginnings: Vec<String>,
    /// Whether the list of backups existed at that time.
    pub has_list: bool,
    /// Whether that list is a file without versions.
    pub is_unversioned: bool,
}

impl PgBackRest {
    /// The repository as it was at `time`, which counts in whole seconds. It can only be read.
    #[must_use]
    pub fn as_of(&self, time: Option<Timestamp>) -> Self {
        let mut earlier = self.clone();
        earlier.target_time = time.map(|time| time.strftime("%Y-%m-%d %H:%M:%S+00").to_string());
        earlier
    }

    pub async fn backup_traces(&self) -> Result<BackupTraces, Error> {
        let entries = self.list_entries(Some(&format!("backup/{STANZA}"))).await?;
        let mut beginnings: Vec<String> =
            entries.keys().filter_map(|label| backup_time(label)).map(str::to_owned).collect();
        beginnings.sort();
        let list = entries.get("backup.info");
        let is_unversioned = list.is_some_and(|it| it.version.as_deref() == Some(NO_VERSION));
        Ok(BackupTraces { beginnings, has_list: list.is_some(), is_unversioned })
    }
}

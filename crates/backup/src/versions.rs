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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::Duration;

    use super::*;
    use crate::{Azure, AzureLogin, Installation, RepositoryConfig, Secret, Server, Store};

    /// Stands in for pgBackRest. It always takes longer than the test's timeout.
    const SLOW: &str =
        "#!/bin/sh\ncase \"$*\" in *--repo-target-time*) exec /bin/sleep 0.2;; esac\nexec /bin/sleep 60\n";

    #[tokio::test]
    async fn only_reading_an_earlier_state_outlasts_the_usual_timeout() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path();
        let program = directory.join("pgbackrest");
        std::fs::write(&program, SLOW).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        let store = Store::Azure(Azure {
            account: "shop".to_owned(),
            container: "backups".to_owned(),
            endpoint: "127.0.0.1:1".to_owned(),
            path_style: true,
            login: AzureLogin::Shared(Secret::new("a2V5")),
        });
        let (path, passphrase) = ("/clusters".to_owned(), Secret::new("key"));
        let config = RepositoryConfig { store, path, passphrase, authority: None, plain_http: true };
        let (data, socket) = (directory.join("data"), directory.to_owned());
        let server = Server { data, socket, port: 5432, processes: 1, standby: None };
        let installation = Installation::at(directory).unwrap();
        let present = PgBackRest::configure(&installation, directory, &config, &server).unwrap();

        let timeout = Duration::from_millis(10);
        let late = present.run_command("repo-ls", &[], timeout).await;
        assert!(matches!(late, Err(Error::Late { .. })), "{late:?}");
        let earlier = present.as_of(Some(Timestamp::UNIX_EPOCH));
        earlier.run_command("repo-ls", &[], timeout).await.unwrap();
    }
}

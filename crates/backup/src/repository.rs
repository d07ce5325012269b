//! Runs pgBackRest on a repository, with one function for each command.
//!
//! pgBackRest runs without a shell and with a cleared environment. It reads all secrets from files, and
//! does not pass them to its child processes. Dropping a command's future kills pgBackRest.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use crate::advice::Adviser;
use crate::configuration::{GCS_KEY_FILE, Gcs, GcsLogin, RepositoryConfig, STANZA, Server, Store, render};
use crate::error::Error;
use crate::error_text::summarise;
use crate::info::{Info, InfoOutput};
use crate::installation::Installation;
use crate::private_files::{keep_passphrase, write_private};

/// The timeout for queries and small files. It leaves time for pgBackRest's own timeouts and retries.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(180);
/// The least timeout for reading an earlier state. Each such command pages through all versions in its directory,
/// and a lock of 40 days keeps 230 000 reports of a site.
const VERSIONS_TIMEOUT: Duration = Duration::from_mins(30);
/// The timeout for commands that process a whole database. Its only purpose is to end a command that hangs.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_hours(168);
const INFO: &str = "info";
/// Only this many lines at the end of pgBackRest's stderr are searched for the error message.
const KEPT_LINES: usize = 200;
/// The exit code for a file that is already archived with different content.
const EXIT_DUPLICATE: i32 = 45;

/// A repository host has one archive lock for all its paths, and fails a command that finds it taken.
static HOST_ARCHIVE_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// How much a backup copies. The variants must stay ordered from most to least complete, because the agent
/// compares them. For example, a full backup also satisfies a schedule that asks for a differential one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum BackupKind {
    /// All files.
    #[serde(rename = "full")]
    Full,
    /// The changes since the last full backup, or everything if there is none.
    #[serde(rename = "diff")]
    Differential,
    /// The changes since the last backup, or everything if there is none.
    #[serde(rename = "incr")]
    Incremental,
}

/// pgBackRest with the configuration for one database.
#[derive(Debug, Clone)]
pub struct PgBackRest {
    installation: Installation,
    configuration: PathBuf,
    /// The variables that the store's login needs.
    environment: Vec<(&'static str, String)>,
    adviser: Adviser,
    is_on_host: bool,
    /// The repository's path, and whether it is encrypted. Both take precedence over the configuration file.
    pub(crate) path: String,
    is_encrypted: bool,
    /// If set, commands read the versions that the store had at this time, in the form that pgBackRest takes.
    pub(crate) target_time: Option<String>,
    pub(crate) signing_key: ring::hmac::Key,
}

impl PgBackRest {
    /// Writes the configuration files to `directory`, and creates the directory if needed. The files contain
    /// secrets, so the directory must not be backed up and must not be kept longer than the secrets.
    ///
    /// # Errors
    /// A value cannot be written to the configuration, or the file system is full or read-only.
    pub fn configure(
        installation: &Installation,
        directory: &Path,
        repository: &RepositoryConfig,
        server: &Server,
    ) -> Result<Self, Error> {
        if let Store::Gcs(Gcs { login: GcsLogin::Key(key), .. }) = &repository.store {
            write_private(directory, GCS_KEY_FILE, &key.0)?;
        }
        let authorities = match &repository.authority {
            None => installation.authorities(),
            Some(certificates) => write_private(directory, "authority.crt", certificates)?,
        };
        let text = render(repository, server, &authorities, directory)?;
        keep_passphrase(directory, &repository.passphrase)?;
        let configuration = write_private(directory, "pgbackrest.conf", &text)?;
        Ok(Self {
            installation: installation.clone(),
            configuration,
            environment: repository.store.environment(),
            adviser: Adviser::new(repository),
            is_on_host: matches!(repository.store, Store::Host(_)),
            path: repository.path.clone(),
            is_encrypted: true,
            target_time: None,
            signing_key: ring::hmac::Key::new(ring::hmac::HMAC_SHA256, repository.passphrase.0.as_bytes()),
        })
    }

    /// Whether the store is a pgBackRest server, which starts a process for each command.
    pub fn is_on_host(&self) -> bool {
        self.is_on_host
    }

    /// The repository in a directory below this one, with the same store and key.
    #[must_use]
    pub fn below(&self, directory: &str) -> Self {
        Self { path: format!("{}/{directory}", self.path.trim_end_matches('/')), ..self.clone() }
    }

    pub(crate) fn unencrypted(self) -> Self {
        Self { is_encrypted: false, ..self }
    }

    /// Writes a file beside the configuration, and returns its path.
    pub(crate) fn write_local(&self, name: &str, text: &str) -> Result<PathBuf, Error> {
        write_private(self.configuration.parent().unwrap_or(&self.configuration), name, text)
    }

    pub async fn info(&self) -> Result<Info, Error> {
        let answer = self.run_info(&[]).await?;
        answer.into_info().map_err(|said| self.failure(INFO, None, said))
    }

    /// The progress, in percent, of the backup that is running on this machine. `None` until copying starts.
    pub async fn progress(&self) -> Result<Option<u8>, Error> {
        Ok(self.run_info(&["--detail-level=progress".into()]).await?.percent())
    }

    async fn run_info(&self, options: &[OsString]) -> Result<InfoOutput, Error> {
        let arguments = [&["--output=json".into()], options].concat();
        let answer = self.run_command(INFO, &arguments, SHORT_TIMEOUT).await?;
        InfoOutput::parse(&answer).map_err(|source| Error::Answer { command: INFO, source })
    }

    /// Archives a file of `pg_wal`. Succeeds if the archive already has the segment with the same content.
    /// Any other file, such as a history file, replaces the archived one.
    ///
    /// # Errors
    /// [`Error::Differs`] if the archive has this segment with other content. The archive keeps its version.
    pub async fn push(&self, file: &Path) -> Result<(), Error> {
        match self.run_command("archive-push", &[file.into()], SHORT_TIMEOUT).await {
            Err(Error::Failed { code: Some(EXIT_DUPLICATE), .. }) => {
                let file = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
                Err(Error::Differs { file })
            }
            other => other.map(drop),
        }
    }

    /// Backs up the running server. The server's WAL must be archived during the backup. `annotations` are
    /// stored with the backup. After a failure, the next attempt reuses the files that were already copied.
    pub async fn back_up(&self, kind: BackupKind, annotations: &[(&str, &str)]) -> Result<(), Error> {
        let kind = match kind {
            BackupKind::Full => "--type=full",
            BackupKind::Differential => "--type=diff",
            BackupKind::Incremental => "--type=incr",
        };
        // Without `--no-expire-auto`, pgBackRest fails the new backup if it cannot remove an expired backup.
        let mut arguments = vec![kind.into(), "--no-expire-auto".into()];
        arguments
            .extend(annotations.iter().map(|(name, value)| format!("--annotation={name}={value}").into()));
        self.run_command("backup", &arguments, LONG_TIMEOUT).await.map(drop)
    }

    /// Whether the newest full backup has lost its manifest. `info` lists such a backup, and those that need
    /// it, until the next backup begins.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn has_lost_last_full(&self, info: &Info) -> Result<bool, Error> {
        let Some(full) = info.backup.iter().rfind(|backup| backup.kind == BackupKind::Full) else {
            return Ok(false);
        };
        let files = self.list_directory(&format!("backup/{STANZA}/{}", full.label)).await?;
        Ok(!files.iter().any(|file| file == "backup.manifest"))
    }

    /// Removes the full backup `full` and the backups that depend on it. Also removes the WAL that is older
    /// than the oldest remaining full backup. `remaining` is the number of full backups left afterwards.
    ///
    /// # Errors
    /// The store refuses the removal, or `full` is the only full backup.
    pub async fn expire(&self, full: &str, remaining: usize) -> Result<(), Error> {
        // The configuration file sets a retention so large that all WAL would be kept. Override it here.
        let arguments = [
            format!("--set={full}"),
            format!("--repo1-retention-archive={remaining}"),
            // By default pgBackRest keeps a copy of each backup's manifest for ever.
            "--repo1-retention-history=0".to_owned(),
        ];
        self.run_command("expire", &arguments.map(OsString::from), LONG_TIMEOUT).await.map(drop)
    }

    pub(crate) fn failure(&self, command: &'static str, code: Option<i32>, said: String) -> Error {
        Error::Failed { command, code, advice: self.adviser.advise(code, &said), said }
    }

    pub(crate) async fn run_command(
        &self,
        command: &'static str,
        arguments: &[OsString],
        bound: Duration,
    ) -> Result<Vec<u8>, Error> {
        let bound = if self.target_time.is_some() { bound.max(VERSIONS_TIMEOUT) } else { bound };
        let takes_lock = self.is_on_host && matches!(command, "archive-push" | "stanza-create");
        let _turn = if takes_lock { Some(HOST_ARCHIVE_LOCK.lock().await) } else { None };
        let mut option = OsString::from("--config=");
        option.push(&self.configuration);
        let mut program = self.installation.command(command);
        program.arg(option).arg(format!("--stanza={STANZA}")).args(arguments);
        program.envs(self.environment.iter().cloned());
        program.arg(format!("--repo1-path={}", self.path));
        program.args((!self.is_encrypted).then_some("--repo1-cipher-type=none"));
        if let Some(time) = &self.target_time {
            program.arg("--repo=1").arg(format!("--repo-target-time={time}"));
        }
        program.stdout(Stdio::piped()).stderr(Stdio::piped());
        // The start waits until the program is loaded, which can take seconds on a busy disk.
        let started = tokio::task::spawn_blocking(move || program.spawn()).await;
        let mut child = started.map_err(std::io::Error::other).flatten().map_err(Error::Run)?;
        if matches!(command, "backup" | "expire") {
            self.installation.make_yield(&child);
        }
        let (mut out, err) = (child.stdout.take(), child.stderr.take());
        let (mut answer, mut said) = (Vec::new(), VecDeque::new());
        let work = async {
            let read = async {
                match out.as_mut() {
                    Some(out) => out.read_to_end(&mut answer).await.map(drop),
                    None => Ok(()),
                }
            };
            let listen = async {
                let Some(err) = err else { return Ok::<_, std::io::Error>(()) };
                // Read bytes, not UTF-8: with a wrong passphrase, pgBackRest's error text contains garbage.
                let mut lines = BufReader::new(err).split(b'\n');
                while let Some(line) = lines.next_segment().await? {
                    if said.len() == KEPT_LINES {
                        said.pop_front();
                    }
                    said.push_back(line);
                }
                Ok(())
            };
            tokio::try_join!(read, listen)?;
            child.wait().await
        };
        let ended = tokio::time::timeout(bound, work).await;
        let said = summarise(&String::from_utf8_lossy(&Vec::from(said).join(&b'\n')));
        match ended {
            Err(_) => Err(Error::Late { command, bound, said }),
            Ok(Err(error)) => Err(Error::Run(error)),
            Ok(Ok(status)) if status.success() => Ok(answer),
            Ok(Ok(status)) => Err(self.failure(command, status.code(), said)),
        }
    }
}

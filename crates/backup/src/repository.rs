//! What is done with a repository: one function for each command of pgBackRest.
//!
//! Each runs the program without a shell and with a cleared environment. The configuration file holds every secret, and the
//! program gives none of them to the processes that it starts. A call that is dropped ends the program.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use crate::configuration::{GCS_KEY_FILE, Repository, STANZA, Server, Store, render};
use crate::error::Error;
use crate::error_text::summarise;
use crate::info::{Answer, Info};
use crate::installation::{ENVIRONMENT, Installation};
use crate::private_files::write_private;

/// For answers and small files. pgBackRest itself gives up a connection after a minute, and tries again meanwhile.
const SHORT: Duration = Duration::from_secs(180);
/// For a whole database, which takes as long as it takes: this only catches a hang.
const LONG: Duration = Duration::from_secs(7 * 24 * 3600);
/// The command that tells the state of a repository.
const INFO: &str = "info";
/// How many of its last lines are searched for the error.
const KEPT_LINES: usize = 200;
/// pgBackRest's code for a file that exists with other content.
const DUPLICATE: i32 = 45;
/// pgBackRest's code for a backup from which a timeline cannot be reached.
const OTHER_HISTORY: i32 = 58;
/// The exit code of `archive-get` for a file that was not archived.
const NOT_FOUND: i32 = 1;

fn data_option(data: &Path) -> OsString {
    ["--pg1-path=".as_ref(), data.as_os_str()].into_iter().collect()
}

/// How much a backup copies. Each stands in for those after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Kind {
    /// Everything.
    #[serde(rename = "full")]
    Full,
    /// What has changed since the last full backup; everything if there is none.
    #[serde(rename = "diff")]
    Differential,
    /// What has changed since the last backup; everything if there is none.
    #[serde(rename = "incr")]
    Incremental,
}

/// pgBackRest with the configuration for one database.
#[derive(Debug, Clone)]
pub struct PgBackRest {
    installation: Installation,
    configuration: PathBuf,
}

impl PgBackRest {
    /// Writes the configuration into this directory, which is made if it is missing. It must not be on a volume that is backed up
    /// or outlives the secrets.
    ///
    /// # Errors
    /// A value that cannot be written into the configuration, or a full or read-only file system.
    pub fn configure(
        installation: &Installation,
        directory: &Path,
        repository: &Repository,
        server: &Server,
    ) -> Result<Self, Error> {
        if let Store::Gcs(gcs) = &repository.store {
            write_private(directory, GCS_KEY_FILE, &gcs.key.0)?;
        }
        let authorities = match &repository.authority {
            None => installation.authorities(),
            Some(certificates) => write_private(directory, "authority.crt", certificates)?,
        };
        let text = render(repository, server, &authorities, directory)?;
        let configuration = write_private(directory, "pgbackrest.conf", &text)?;
        Ok(Self { installation: installation.clone(), configuration })
    }

    /// Makes the repository ready for this database. Repeating it changes nothing.
    ///
    /// # Errors
    /// The store cannot be reached or written, or it holds another database.
    pub async fn create_stanza(&self) -> Result<(), Error> {
        self.run("stanza-create", &["--no-online".into()], SHORT).await.map(drop)
    }

    /// What the repository holds.
    ///
    /// # Errors
    /// The store cannot be reached, or the answer is of an unknown form.
    pub async fn info(&self) -> Result<Info, Error> {
        let answer = self.answer(&[]).await?;
        answer.judge().map_err(|said| Error::Failed { command: INFO, code: None, said })
    }

    /// How much of the backup that runs on this machine is done, in percent; none before it copies anything.
    ///
    /// # Errors
    /// The store cannot be reached, or the answer is of an unknown form.
    pub async fn progress(&self) -> Result<Option<u8>, Error> {
        Ok(self.answer(&["--detail-level=progress".into()]).await?.percent())
    }

    async fn answer(&self, options: &[OsString]) -> Result<Answer, Error> {
        let arguments = [&["--output=json".into()], options].concat();
        let answer = self.run(INFO, &arguments, SHORT).await?;
        Answer::parse(&answer).map_err(|source| Error::Answer { command: INFO, source })
    }

    /// Archives a file of `pg_wal`. One that is there already with the same content is fine.
    ///
    /// # Errors
    /// [`Error::Differs`] when the archive has another one of this name, which is never overwritten.
    pub async fn push(&self, file: &Path) -> Result<(), Error> {
        match self.run("archive-push", &[file.into()], SHORT).await {
            Err(Error::Failed { code: Some(DUPLICATE), .. }) => {
                let file = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
                Err(Error::Differs { file })
            }
            other => other.map(drop),
        }
    }

    /// Backs up the running server. Its WAL must be archived meanwhile. The backup keeps the annotations, as names and values.
    ///
    /// # Errors
    /// Whatever pgBackRest says. What was copied is used by the next attempt.
    pub async fn back_up(&self, kind: Kind, annotations: &[(&str, &str)]) -> Result<(), Error> {
        let kind = match kind {
            Kind::Full => "--type=full",
            Kind::Differential => "--type=diff",
            Kind::Incremental => "--type=incr",
        };
        // Without `no-expire-auto`, a backup fails when an old one cannot be removed.
        let mut arguments = vec![kind.into(), "--no-expire-auto".into()];
        arguments
            .extend(annotations.iter().map(|(name, value)| format!("--annotation={name}={value}").into()));
        self.run("backup", &arguments, LONG).await.map(drop)
    }

    /// Removes a full backup, all backups that depend on it, and the archive from before the oldest of the full ones that
    /// remain. `remaining`: how many these are.
    ///
    /// # Errors
    /// The store refuses it, or it is the last full backup.
    pub async fn expire(&self, full: &str, remaining: usize) -> Result<(), Error> {
        // Without the second option, the archive would stay for as many full backups as the configuration says.
        let arguments = [format!("--set={full}"), format!("--repo1-retention-archive={remaining}")];
        self.run("expire", &arguments.map(OsString::from), LONG).await.map(drop)
    }

    /// Copies the backup of this name into this empty directory. The server that is started there next recovers with
    /// [`Self::restore_command`] along `timeline`.
    ///
    /// # Errors
    /// [`Error::OtherHistory`], before anything is copied, if the backup is not in that timeline's history.
    /// Another error if there is no such backup, or the directory is not empty.
    pub async fn restore(&self, backup: &str, timeline: u32, to: &Path) -> Result<(), Error> {
        // The agent verifies the pages after the replay, and the user may want to restore damaged data anyway (B8).
        let options = [
            data_option(to),
            format!("--set={backup}").into(),
            format!("--target-timeline={timeline}").into(),
            "--no-checksum-page-error".into(),
        ];
        match self.run("restore", &options, LONG).await {
            Err(Error::Failed { code: Some(OTHER_HISTORY), .. }) => {
                Err(Error::OtherHistory { backup: backup.to_owned(), timeline })
            }
            other => other.map(drop),
        }
    }

    /// Copies a file of the archive into the `pg_wal` of a restored directory. Returns false if the archive lacks it.
    ///
    /// # Errors
    /// The store cannot be reached, or the file is damaged.
    pub async fn fetch(&self, file: &str, data: &Path) -> Result<bool, Error> {
        let arguments = [data_option(data), file.into(), data.join("pg_wal").join(file).into()];
        match self.run("archive-get", &arguments, SHORT).await {
            Err(Error::Failed { code: Some(NOT_FOUND), .. }) => Ok(false),
            other => other.map(|_| true),
        }
    }

    /// PostgreSQL's `restore_command`, by which a recovering server gets WAL from the archive.
    pub fn restore_command(&self) -> String {
        let environment: Vec<String> =
            ENVIRONMENT.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let quoted = |path: &Path| {
            // PostgreSQL replaces what follows a percent sign, and the shell what is not in quotes.
            format!("'{}'", path.to_string_lossy().replace('\'', r"'\''").replace('%', "%%"))
        };
        format!(
            "exec env -i {} {} --config={} --stanza={STANZA} archive-get %f \"%p\"",
            environment.join(" "),
            quoted(&self.installation.program()),
            quoted(&self.configuration)
        )
    }

    /// A `restore_command` that ends the recovery with an error when the repository fails. With the ordinary one,
    /// PostgreSQL takes any failure for the end of the archive.
    pub fn strict_restore_command(&self) -> String {
        format!("({}); code=$?; [ $code -le {NOT_FOUND} ] || code=126; exit $code", self.restore_command())
    }

    /// The names at the top of the repository's path: one for each cluster, if that is the path above those of clusters.
    ///
    /// # Errors
    /// The store cannot be reached.
    pub async fn list(&self) -> Result<Vec<String>, Error> {
        let command = "repo-ls";
        let answer = self.run(command, &["--output=json".into()], SHORT).await?;
        let entries: BTreeMap<String, serde_json::Value> =
            serde_json::from_slice(&answer).map_err(|source| Error::Answer { command, source })?;
        Ok(entries.into_keys().filter(|name| name != ".").collect())
    }

    async fn run(
        &self,
        command: &'static str,
        arguments: &[OsString],
        bound: Duration,
    ) -> Result<Vec<u8>, Error> {
        let mut option = OsString::from("--config=");
        option.push(&self.configuration);
        let mut program = self.installation.command(command);
        program.arg(option).arg(format!("--stanza={STANZA}")).args(arguments);
        program.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = program.spawn().map_err(Error::Run)?;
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
                // The lines are bytes, because pgBackRest quotes what a wrong key has made of a file.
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
            Ok(Ok(status)) => Err(Error::Failed { command, code: status.code(), said }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restore_command_is_one_for_the_shell_and_for_postgresql() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("pgbackrest"), "").unwrap();
        let program = PgBackRest {
            installation: Installation::at(directory.path()).unwrap(),
            configuration: "/it's 100%/c".into(),
        };
        let command = program.restore_command();
        assert!(command.starts_with("exec env -i HOME=/nonexistent LC_ALL=C "), "{command}");
        assert!(
            command.ends_with(r#" --config='/it'\''s 100%%/c' --stanza=postgres archive-get %f "%p""#),
            "{command}"
        );
    }
}

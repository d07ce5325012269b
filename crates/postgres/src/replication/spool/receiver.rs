//! Runs `pg_receivewal`, which streams the leader's WAL into the spool.
//!
//! The program connects once and ends with its stream, so that only the agent decides whom a shadow receives
//! from (I11). It logs in with the member's certificate, and its arguments only name the key's file.

use std::io;
use std::process::Stdio;

use ha::Incarnation;
use tokio::io::AsyncReadExt as _;
use tokio::process::Child;

use super::{PARTIAL, Spool, SpoolError, off_thread};
use crate::command::program::{PgProgram, ProgramError};
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError};
use crate::settings::conninfo::{ConnectionPurpose, UpstreamServer};

const PROGRAM: &str = "pg_receivewal";

#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error(transparent)]
    Run(#[from] ProgramError),
}

/// A running `pg_receivewal`. Dropping it kills the program.
#[derive(Debug)]
pub struct Receiver(Child);

impl Receiver {
    /// No other receiver may run.
    pub async fn start(
        binaries: &Binaries,
        spool: &mut Spool,
        upstream: &UpstreamServer,
        incarnation: Incarnation,
    ) -> Result<Self, ReceiveError> {
        spool.trimmed_at = None;
        let (layout, directory, segment) = (&spool.layout, spool.directory(), spool.segment);
        off_thread(layout, move || {
            // `pg_receivewal` refuses a file that an earlier one has not finished filling with zeros.
            for (name, path) in durable::list_entries(&directory, std::fs::FileType::is_file)? {
                if name.ends_with(PARTIAL)
                    && path.metadata().map_err(DurableError::at("look at", &path))?.len() != segment.bytes()
                {
                    durable::remove(&path)?;
                }
            }
            Ok(())
        })
        .await?;
        let program = PgProgram::new(binaries.program(PROGRAM))
            .option("--dbname", upstream.conninfo(incarnation, ConnectionPurpose::PassiveStream, None))
            .option("--directory", layout.spool())
            .option("--slot", ha::types::application_name(incarnation))
            .arg("--status-interval=1")
            .arg("--no-loop")
            .arg("--no-password");
        Ok(Self(program.command().stdout(Stdio::null()).stderr(Stdio::piped()).spawn().map_err(failed)?))
    }

    /// Waits until the program ends, and returns why it did.
    pub async fn wait(&mut self) -> ProgramError {
        let mut stderr = Vec::new();
        if let Some(pipe) = &mut self.0.stderr {
            // Without the text, the exit status still tells that the program has failed.
            let _ = pipe.read_to_end(&mut stderr).await;
        }
        let stderr = String::from_utf8_lossy(&stderr).lines().map(str::trim).collect::<Vec<_>>().join("; ");
        match self.0.wait().await {
            Ok(status) => ProgramError::Failed { program: PROGRAM.to_owned(), status, stderr },
            Err(error) => failed(error),
        }
    }

    /// Kills the program, and waits until it can write no more.
    pub async fn stop(mut self) -> Result<(), ProgramError> {
        self.0.kill().await.map_err(failed)
    }
}

fn failed(source: io::Error) -> ProgramError {
    ProgramError::Run { program: PROGRAM.to_owned(), source }
}

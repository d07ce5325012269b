//! PostgreSQL's `archive_command`: asks the agent beside it to archive one file, and waits for the answer.
//!
//! Only the agent knows the leader and what is archived. The command waits through an outage of the store, because
//! failing would fill the log. To stop PostgreSQL, the agent ends this program first (`postgres::archiver`).

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;

/// What the agent answers when PostgreSQL may remove the file.
pub(crate) const DONE: &str = "done";
/// Number of connection attempts and the pause between them. The agent may be restarting.
const TRIES: u32 = 60;
const PAUSE: Duration = Duration::from_millis(500);

/// Flags of `matriarch-agent archive`.
#[derive(Debug, Clone, Args)]
pub struct ArchiveCommand {
    /// The agent's socket.
    #[arg(long)]
    pub socket: PathBuf,
    /// The name of the file in `pg_wal`.
    pub file: String,
}

/// Returns when PostgreSQL may remove the file.
///
/// # Errors
/// The agent is unreachable, or ended before it answered. PostgreSQL then retries.
pub fn archive(command: &ArchiveCommand) -> anyhow::Result<()> {
    let mut agent = connect(command)?;
    writeln!(agent, "{}", command.file).context("cannot ask the agent")?;
    let mut answer = String::new();
    agent.read_to_string(&mut answer).context("the agent does not answer")?;
    if answer != DONE {
        bail!("the agent ended before {} was archived", command.file);
    }
    Ok(())
}

fn connect(command: &ArchiveCommand) -> anyhow::Result<UnixStream> {
    for _ in 1..TRIES {
        if let Ok(agent) = UnixStream::connect(&command.socket) {
            return Ok(agent);
        }
        std::thread::sleep(PAUSE);
    }
    UnixStream::connect(&command.socket)
        .with_context(|| format!("no agent listens on {}", command.socket.display()))
}

//! PostgreSQL's `archive_command`: asks this pod's agent to archive one file, and waits for the answer.
//!
//! The agent does the work, because only it knows which member leads and which files are already archived.
//! While the backup store is down, the command waits instead of failing, because each failure would add lines
//! to PostgreSQL's log. The agent terminates the command before it stops PostgreSQL, and whenever PostgreSQL
//! waits for its archiver (`postgres::wal::archiver`).

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;

/// The agent sends this answer when PostgreSQL may remove the file from `pg_wal`.
pub(crate) const DONE: &str = "done";
/// The command tries to connect for about 30 s, because the agent may be restarting.
const CONNECT_ATTEMPTS: u32 = 60;
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Flags of `matriarch-agent archive`.
#[derive(Debug, Clone, Args)]
pub struct ArchiveCommand {
    /// The agent's socket.
    #[arg(long)]
    pub socket: PathBuf,
    /// The name of the file in `pg_wal`.
    pub file: String,
}

/// Asks the agent to archive `command.file`, and blocks until PostgreSQL may remove that file.
///
/// # Errors
/// The agent is unreachable, or it exited before answering. PostgreSQL then retries.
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

/// Quotes a path for a command that PostgreSQL runs. PostgreSQL expands percent signs, and the shell expands
/// anything outside single quotes.
pub(crate) fn quote(path: &std::path::Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''").replace('%', "%%"))
}

fn connect(command: &ArchiveCommand) -> anyhow::Result<UnixStream> {
    for _ in 1..CONNECT_ATTEMPTS {
        if let Ok(agent) = UnixStream::connect(&command.socket) {
            return Ok(agent);
        }
        std::thread::sleep(CONNECT_RETRY_INTERVAL);
    }
    UnixStream::connect(&command.socket)
        .with_context(|| format!("no agent listens on {}", command.socket.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_quoted_for_the_shell_and_for_postgresql() {
        assert_eq!(quote("/it's 100%/c".as_ref()), r"'/it'\''s 100%%/c'");
    }
}

//! The options that `write` and `read` share: the log directory, the HTTP port, and the duration of the run.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use super::{duration, identifier};
use crate::attempt::{ConnectionMode, Workload, WriterIdentity};
use crate::clock;
use crate::control::Control;
use crate::journal::{Journal, SyncPolicy};
use crate::observer::observation::Observations;

/// The log directory, the HTTP port, and the duration of the run.
#[derive(Args)]
pub(crate) struct RunOptions {
    /// The directory of the logs (one file per writer, reader and observer). It is created if missing.
    #[arg(long, default_value = "/log")]
    log_dir: PathBuf,
    /// When to fsync a log: `never` (lines survive a crash of this program, but not of the machine), `each`
    /// (after every line), or an interval such as 100ms.
    #[arg(long, default_value = "never", value_parser = durability)]
    sync: SyncPolicy,
    /// The address of the HTTP endpoints, or `off`.
    #[arg(long, default_value = "[::]:8080", value_parser = listen)]
    listen: Listen,
    /// This client's ID, which is part of each writer's name. Clients that share a table need different IDs.
    #[arg(long, default_value = "a", value_parser = identifier)]
    id: String,
    /// Stop after this time.
    #[arg(long = "for", value_name = "TIME", value_parser = duration)]
    time: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listen {
    Off,
    At(SocketAddr),
}

fn listen(text: &str) -> Result<Listen, String> {
    match text {
        "off" => Ok(Listen::Off),
        _ => text.parse().map(Listen::At).map_err(|_| format!("{text:?} is neither address:port nor off")),
    }
}

fn durability(text: &str) -> Result<SyncPolicy, String> {
    match text {
        "never" => Ok(SyncPolicy::Kernel),
        "each" => Ok(SyncPolicy::Each),
        _ => duration(text).map(SyncPolicy::Every),
    }
}

impl RunOptions {
    /// Binds the HTTP port. Call this before any writer starts, so that a port conflict stops the client
    /// before it has written anything.
    pub(super) fn listener(&self) -> Result<Option<TcpListener>> {
        match self.listen {
            Listen::Off => Ok(None),
            Listen::At(address) => {
                listener::bind(address).map(Some).with_context(|| format!("listen at {address}"))
            }
        }
    }

    /// Creates the log of a writer or a reader.
    pub(super) fn journal(
        &self,
        prefix: &str,
        mode: ConnectionMode,
        host: &str,
        table: &str,
        (workload, size): (Workload, i32),
    ) -> Result<Arc<Journal>> {
        let (host, table) = (host.to_owned(), table.to_owned());
        let identity = WriterIdentity { writer: self.name(prefix), mode, host, table, workload, size };
        self.create_log_dir()?;
        Ok(Arc::new(Journal::create(&self.log_dir, self.sync, identity)?))
    }

    pub(super) fn observations(&self, prefix: &str, host: &str) -> Result<Arc<Observations>> {
        self.create_log_dir()?;
        Ok(Arc::new(Observations::create(&self.log_dir, self.sync, &self.name(prefix), host)?))
    }

    /// The name includes the time, so that a restarted client never reuses the name of a log.
    fn name(&self, prefix: &str) -> String {
        format!("{prefix}_{}_{}", self.id, clock::now())
    }

    fn create_log_dir(&self) -> Result<()> {
        std::fs::create_dir_all(&self.log_dir).with_context(|| format!("make {}", self.log_dir.display()))
    }

    /// Serves HTTP until `--for` expires or a signal arrives. Then stops all writers and prints a summary.
    pub(super) async fn serve(&self, control: Control, listener: Option<TcpListener>) -> Result<ExitCode> {
        let control = Arc::new(control);
        let mut terminated = signal(SignalKind::terminate())?;
        let mut interrupted = signal(SignalKind::interrupt())?;
        let serving = async {
            match listener {
                Some(listener) => control.clone().serve(listener).await,
                None => std::future::pending().await,
            }
        };
        let time = async {
            match self.time {
                Some(time) => tokio::time::sleep(time).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = serving => {}
            () = time => {}
            _ = terminated.recv() => {}
            _ = interrupted.recv() => {}
        }
        control.stop().await?;
        for summary in control.summaries(None, None) {
            println!(
                "{} ok {} error {} unknown {} longest gap {} ms",
                summary.identity.writer, summary.ok, summary.error, summary.unknown, summary.longest_gap.ms
            );
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Exits the process if `task` fails. A task fails only if it cannot write its log, and without that log the
/// database cannot be checked.
pub(super) async fn exit_on_error(task: impl Future<Output = Result<()>>) {
    if let Err(error) = task.await {
        eprintln!("error: {error:#}");
        std::process::exit(2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_and_sync_values_are_parsed() {
        assert_eq!(listen("off"), Ok(Listen::Off));
        assert!(listen("127.0.0.1:0").is_ok() && listen("everywhere").is_err());
        assert_eq!(durability("each"), Ok(SyncPolicy::Each));
        assert_eq!(durability("50ms"), Ok(SyncPolicy::Every(Duration::from_millis(50))));
        assert!(durability("often").is_err());
    }
}

//! Answers the forwarders of one invocation, with the programs of the agent's own image.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use postgres::command::program::PgProgram;
use postgres::upgrade::{CodeTrust, inspect_private_server};
use postgres::{Binaries, Layout};
use tokio::net::UnixListener;

use super::client::NextError;
use super::forwarder::FORWARDED_PROGRAMS;
use super::messages::{ForwardedCall, ForwardedOutput, MessageStream};
use super::pg_ctl::PgCtlRequest;
use crate::server::postmaster::{Postmaster, PostmasterCommand, PrivateServer};

/// The forwarded tools only read the control file.
const TOOL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(super) struct OldImage {
    pub(super) binaries: Binaries,
    pub(super) postmaster: Postmaster,
    pub(super) log_directory: PathBuf,
    pub(super) layout: Layout,
    pub(super) trust: CodeTrust,
}

/// Dropping this stops the server that it has started.
pub(super) struct OldPrograms {
    image: OldImage,
    socket: PathBuf,
    listener: UnixListener,
    may_start_server: bool,
    server: Option<PrivateServer>,
}

impl OldPrograms {
    /// Each invocation has its own socket, so that a late forwarder of a check cannot start the server.
    pub(super) fn listen(directory: &Path, image: OldImage, may_start_server: bool) -> io::Result<Self> {
        let socket = directory.join(format!("old-{:016x}", rand::random::<u64>()));
        let listener = UnixListener::bind(&socket)?;
        Ok(Self { image, socket, listener, may_start_server, server: None })
    }

    pub(super) fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns only if the socket fails, or the program must not go on. Calls are answered one at a time.
    pub(super) async fn serve(&mut self) -> NextError {
        loop {
            let forwarder = match self.listener.accept().await {
                Ok((stream, _)) => MessageStream::new(stream),
                Err(error) => return NextError::Unreachable(error),
            };
            match self.answer(forwarder).await {
                Ok(()) => {}
                Err(NextError::Unreachable(error)) => tracing::debug!(%error, "a forwarder has gone"),
                Err(error) => return error,
            }
        }
    }

    async fn answer(&mut self, mut forwarder: MessageStream) -> Result<(), NextError> {
        let call: ForwardedCall = forwarder.receive().await.map_err(NextError::Unreachable)?;
        let was_running = self.server.is_some();
        let output: ForwardedOutput = self.execute(&call).await.map_err(|error| format!("{error:#}"));
        if self.server.is_some() && !was_running {
            // `pg_upgrade` waits for this answer, so it has dumped nothing yet.
            let searched = Box::pin(inspect_private_server(&self.image.layout, &self.image.trust)).await;
            searched.map_err(|error| NextError::Refused(Box::new(error)))?;
        }
        forwarder.send(&output).await.map_err(NextError::Unreachable)
    }

    async fn execute(&mut self, call: &ForwardedCall) -> anyhow::Result<String> {
        if only_reads(call) {
            let program = PgProgram::new(self.image.binaries.program(&call.program));
            let program = call.args.iter().fold(program, PgProgram::arg);
            let output = program.run(TOOL_TIMEOUT, |_| {}).await?;
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        if call.program != "pg_ctl" {
            bail!("the arguments {:?} are not supported", call.args);
        }
        // From this refusal, `pg_upgrade --check` concludes that the server runs.
        ensure!(self.may_start_server, "the server is in use");
        let done = match PgCtlRequest::parse(&call.args)? {
            PgCtlRequest::Start { data, options } => self.start_server(data, options).await,
            PgCtlRequest::Stop => self.server.take().context("no server runs")?.stop().await,
        };
        if let Err(error) = &done {
            tracing::warn!(error = format!("{error:#}"), "the old server has failed under pg_upgrade");
        }
        done.map(|()| String::new())
    }

    async fn start_server(&mut self, data: PathBuf, options: Vec<String>) -> anyhow::Result<()> {
        let command = PostmasterCommand {
            program: self.image.binaries.program("postgres"),
            args: ["-D".to_owned(), data.display().to_string()].into_iter().chain(options).collect(),
            cwd: data,
            log_directory: Some(self.image.log_directory.clone()),
            outgoing_gate: None,
        };
        self.server = Some(PrivateServer::start(&self.image.postmaster, command).await?);
        Ok(())
    }
}

impl Drop for OldPrograms {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.socket);
    }
}

fn only_reads(call: &ForwardedCall) -> bool {
    let args: Vec<&str> = call.args.iter().map(String::as_str).collect();
    match (call.program.as_str(), args.as_slice()) {
        (program, ["-V" | "--version"]) => FORWARDED_PROGRAMS.contains(&program),
        ("pg_controldata", _) | ("pg_resetwal", ["-n", _]) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_that_change_nothing_reach_a_real_program() {
        let reads = |line: &str| {
            let mut words = line.split(' ').map(String::from);
            only_reads(&ForwardedCall { program: words.next().unwrap(), args: words.collect() })
        };
        for line in ["postgres -V", "pg_ctl --version", "pg_controldata /v", "pg_resetwal -n /v"] {
            assert!(reads(line), "{line}");
        }
        for line in ["pg_resetwal -f /v", "postgres -D /v", "pg_ctl -D /v start", "initdb -V"] {
            assert!(!reads(line), "{line}");
        }
    }
}

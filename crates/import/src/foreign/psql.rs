//! Exchanges statements and answers with a running `psql`.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use postgres::command::program::{PgProgram, Tail, each_line};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdout};
use tokio::task::JoinSet;

use super::ForeignError;

/// Starts the last line of each answer. A row is a JSON object on one line, so it cannot look like this.
const END: &str = "end:";
const SUCCESS: &str = "00000";

/// A `psql` that prints only values, and errors without their statement.
pub(super) fn plain_psql(program: &Path, conninfo: &str) -> PgProgram {
    ["--no-psqlrc", "--no-password", "--quiet", "--no-align", "--tuples-only"]
        .into_iter()
        .fold(PgProgram::new(program), PgProgram::arg)
        .option("--set", "VERBOSITY=terse")
        .option("--dbname", conninfo)
}

/// Dropping it kills the program. It also exits when this process dies, because its input then ends.
#[derive(Debug)]
pub(super) struct Psql {
    child: Child,
    output: BufReader<ChildStdout>,
    /// One task, which returns the end of standard error when the program has exited.
    errors: JoinSet<String>,
}

impl Psql {
    pub(super) fn start(program: &Path, conninfo: &str) -> Result<Self, ForeignError> {
        let mut command =
            plain_psql(program, conninfo).option("--set", format!("SQLSTATE={SUCCESS}")).command();
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(ForeignError::Run)?;
        let output =
            child.stdout.take().ok_or_else(|| ForeignError::Run(io::ErrorKind::BrokenPipe.into()))?;
        let stderr = child.stderr.take();
        let mut errors = JoinSet::new();
        errors.spawn(async move {
            let mut tail = Tail::default();
            let _ = each_line(stderr, |line| tail.push(line.trim_start_matches("psql: error: "))).await;
            tail.text()
        });
        Ok(Self { child, output: BufReader::new(output), errors })
    }

    /// Sends one complete command, and returns the lines of its answer. After an error or a cancellation the
    /// program's input is closed, so that a late answer cannot be mistaken for that of another command.
    pub(super) async fn ask(
        &mut self,
        what: &'static str,
        command: &str,
        timeout: Duration,
    ) -> Result<Vec<String>, ForeignError> {
        let answer = async {
            let code = match self.exchange(command).await {
                Some((lines, code)) if code == SUCCESS => return Ok(lines),
                other => other.map(|(_, code)| code),
            };
            let message = self.errors.join_next().await.and_then(Result::ok).filter(|text| !text.is_empty());
            let message = message.unwrap_or_else(|| "psql has ended".to_owned());
            Err(ForeignError::Failed { what, code, message })
        };
        tokio::time::timeout(timeout, answer).await.map_err(|_| ForeignError::Silent { what, timeout })?
    }

    /// Returns the lines and the SQLSTATE, or `None` if the program has ended.
    async fn exchange(&mut self, command: &str) -> Option<(Vec<String>, String)> {
        let mut input = self.child.stdin.take()?;
        input.write_all(format!("{command}\n\\echo '{END}' :SQLSTATE\n").as_bytes()).await.ok()?;
        let mut lines = Vec::new();
        loop {
            let mut bytes = Vec::new();
            self.output.read_until(b'\n', &mut bytes).await.ok()?;
            let line = String::from_utf8_lossy(bytes.strip_suffix(b"\n")?);
            if let Some(code) = line.strip_prefix(END).map(str::trim) {
                self.child.stdin = (code == SUCCESS).then_some(input);
                return Some((lines, code.to_owned()));
            }
            lines.push(line.into_owned());
        }
    }

    /// Logs out. A killed program would leave a complaint in the server's log.
    pub(super) async fn close(mut self) {
        drop(self.child.stdin.take());
        let _ = tokio::time::timeout(Duration::from_secs(1), self.child.wait()).await;
    }
}

//! Runs PostgreSQL's programs without a shell, in a defined [`environment`], and with a timeout. Errors
//! include the last lines of the program's stderr.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

use crate::command::environment;
use crate::command::stall::{Sample, Stalled, run_unless_stalled};
use crate::steps::{self, StepKind};

const KEPT_LINES: usize = 20;

#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("cannot run {program}")]
    Run {
        program: String,
        #[source]
        source: io::Error,
    },
    #[error("{program} made no progress for {timeout:?} and was killed: {stderr}")]
    Timeout { program: String, timeout: Duration, stderr: String },
    #[error("{program} failed ({status}): {stderr}")]
    Failed { program: String, status: ExitStatus, stderr: String },
}

#[derive(Debug, Clone)]
pub struct ProgramOutput {
    pub status: ExitStatus,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

#[derive(Debug, Clone)]
pub struct PgProgram {
    path: PathBuf,
    name: Option<&'static str>,
    args: Vec<OsString>,
    like_server: bool,
    shown_lines: fn(&str) -> Option<String>,
}

impl PgProgram {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            name: None,
            args: Vec::new(),
            like_server: false,
            shown_lines: |line| Some(line.to_owned()),
        }
    }

    #[must_use]
    pub fn arg(mut self, arg: impl Into<OsString>) -> Self {
        self.args.push(arg.into());
        self
    }

    #[must_use]
    pub fn option(self, name: &str, value: impl Into<OsString>) -> Self {
        self.arg(name).arg(value)
    }

    #[must_use]
    pub(crate) fn arg_if(self, is_wanted: bool, arg: &str) -> Self {
        if is_wanted { self.arg(arg) } else { self }
    }

    /// Gives the program the same environment variables as a PostgreSQL server. Use this if those variables
    /// affect the program's result.
    #[must_use]
    pub fn like_server(self) -> Self {
        Self { like_server: true, ..self }
    }

    /// Ignores the other lines of standard error. Use this if the program may print secrets.
    #[must_use]
    pub fn showing_only(self, shown_lines: fn(&str) -> Option<String>) -> Self {
        Self { shown_lines, ..self }
    }

    pub(crate) fn shown(&self, line: &str) -> Option<String> {
        (self.shown_lines)(line)
    }

    /// Tells two uses of one program apart in errors and steps.
    #[must_use]
    pub fn named(self, name: &'static str) -> Self {
        Self { name: Some(name), ..self }
    }

    pub fn name(&self) -> String {
        let file = self.path.file_name().unwrap_or_default();
        self.name.map_or_else(|| file.to_string_lossy().into_owned(), str::to_owned)
    }

    /// The program is killed when its process handle is dropped.
    pub fn command(&self) -> Command {
        let container = std::env::vars_os();
        let environment = if self.like_server {
            environment::server_environment(container, &self.path)
        } else {
            environment::tool_environment(container, &self.path)
        };
        let mut command = Command::new(&self.path);
        command.args(&self.args).env_clear().envs(environment).kill_on_drop(true);
        command.stdin(Stdio::null());
        command
    }

    /// Runs the program for at most `timeout`. A non-zero exit code is an error. `line` is called for each
    /// line of standard error.
    pub async fn run(
        &self,
        timeout: Duration,
        line: impl FnMut(&str),
    ) -> Result<ProgramOutput, ProgramError> {
        self.run_unless_stalled(|_| Sample::fixed(timeout), line).await
    }

    /// Like [`PgProgram::run`], but with no limit on the total time: the program is killed only if it stalls.
    /// `sample` receives the process id and measures the program's progress.
    pub async fn run_unless_stalled(
        &self,
        sample: impl FnMut(i32) -> Sample,
        line: impl FnMut(&str),
    ) -> Result<ProgramOutput, ProgramError> {
        let finished = self.run_to_any_end(sample, line).await?;
        if finished.status.success() {
            return Ok(finished);
        }
        Err(ProgramError::Failed { program: self.name(), status: finished.status, stderr: finished.stderr })
    }

    /// As [`PgProgram::run`], but accepts any exit code.
    pub async fn run_any(
        &self,
        timeout: Duration,
        line: impl FnMut(&str),
    ) -> Result<ProgramOutput, ProgramError> {
        self.run_to_any_end(|_| Sample::fixed(timeout), line).await
    }

    pub(crate) async fn run_to_any_end(
        &self,
        mut sample: impl FnMut(i32) -> Sample,
        mut line: impl FnMut(&str),
    ) -> Result<ProgramOutput, ProgramError> {
        let failed = |source| ProgramError::Run { program: self.name(), source };
        let mut child =
            self.command().stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(failed)?;
        steps::report(StepKind::Program, || format!("{} has begun", self.name()));
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
        let mut out = child.stdout.take();
        let err = child.stderr.take();
        let mut tail = Tail::default();
        let mut stdout = Vec::new();
        let work = async {
            let read_out = async {
                match out.as_mut() {
                    Some(out) => out.read_to_end(&mut stdout).await.map(|_| ()),
                    None => Ok(()),
                }
            };
            let read_err = each_line(err, |text| {
                let Some(text) = &self.shown(text) else { return };
                tail.push(text);
                steps::report(StepKind::Program, || format!("{} says {text}", self.name()));
                line(text);
            });
            let (out, err) = tokio::join!(read_out, read_err);
            out.and(err)?;
            child.wait().await
        };
        match run_unless_stalled(work, || sample(pid)).await {
            Ok(Ok(status)) => {
                steps::report(StepKind::Program, || format!("{} has ended", self.name()));
                Ok(ProgramOutput { status, stdout, stderr: tail.text() })
            }
            Ok(Err(source)) => Err(failed(source)),
            Err(Stalled(timeout)) => {
                Err(ProgramError::Timeout { program: self.name(), timeout, stderr: tail.text() })
            }
        }
    }
}

/// Calls `line` for each line. A carriage return also ends a line, because progress reports end in `\r`.
pub async fn each_line(
    source: Option<impl AsyncRead + Unpin>,
    mut line: impl FnMut(&str),
) -> Result<(), io::Error> {
    let Some(mut source) = source else { return Ok(()) };
    let mut pending = Vec::new();
    let mut chunk = vec![0; 4096];
    loop {
        let read = source.read(&mut chunk).await?;
        pending.extend_from_slice(chunk.get(..read).unwrap_or_default());
        while let Some(end) = pending.iter().position(|b| *b == b'\n' || *b == b'\r') {
            let rest = pending.split_off(end + 1);
            emit(&pending, &mut line);
            pending = rest;
        }
        if read == 0 || pending.len() > 1 << 20 {
            emit(&pending, &mut line);
            pending.clear();
        }
        if read == 0 {
            return Ok(());
        }
    }
}

fn emit(bytes: &[u8], line: &mut impl FnMut(&str)) {
    let text = String::from_utf8_lossy(bytes);
    let text = text.trim_end();
    if !text.is_empty() {
        line(text);
    }
}

#[derive(Debug, Default)]
pub struct Tail(VecDeque<String>);

impl Tail {
    pub fn push(&mut self, line: &str) {
        if self.0.len() == KEPT_LINES {
            self.0.pop_front();
        }
        self.0.push_back(line.to_owned());
    }

    pub fn text(&self) -> String {
        self.0.iter().map(String::as_str).collect::<Vec<_>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_error_has_the_programs_output() {
        let script = "echo out; printf '1%%\\r2%%\\r' >&2; exit 3";
        let mut lines = Vec::new();
        let program = PgProgram::new("/bin/sh").option("-c", script);
        let error = program.run(Duration::from_secs(5), |l| lines.push(l.to_owned())).await.unwrap_err();
        assert!(
            matches!(&error, ProgramError::Failed { stderr, .. } if stderr.starts_with("1%; 2%")),
            "{error}"
        );
        assert_eq!(lines.get(..2).unwrap(), ["1%", "2%"]);
    }

    #[tokio::test]
    async fn a_program_is_killed_at_its_timeout() {
        let program = PgProgram::new("/bin/sleep").arg("60");
        let error = program.run(Duration::from_millis(50), |_| {}).await.unwrap_err();
        assert!(matches!(error, ProgramError::Timeout { .. }));
    }
}

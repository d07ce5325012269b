//! Runs two programs, of which the second reads the output of the first.
//!
//! The bytes do not pass through this process. Dropping the future kills both programs.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use tokio::process::Child;

use crate::command::process_work::ProcessWork;
use crate::command::program::{PgProgram, ProgramError, Tail, each_line};
use crate::command::stall::{Sample, Stalled, run_unless_stalled};
use crate::steps::{self, StepKind};

/// The largest pipe that Linux gives to an unprivileged process by default.
const PIPE_BYTES: usize = 1 << 20;

/// How long the writer may take to exit once the reader has failed, perhaps because its input was cut off.
const WRITER_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub struct ProgramPipe {
    pub writer: PgProgram,
    pub reader: PgProgram,
}

impl ProgramPipe {
    /// Succeeds only if both programs do. The error is that of the program which has caused the failure. The
    /// pipe stalls if neither program works for `patience`.
    pub async fn run(&self, patience: Duration) -> Result<(), ProgramError> {
        let (output, input) = io::pipe().map_err(cannot_run(&self.writer))?;
        // A smaller pipe only costs more context switches.
        let _ = rustix::pipe::fcntl_setpipe_size(&input, PIPE_BYTES);
        let writer = spawn(&self.writer, Stdio::null(), input.into())?;
        let reader = spawn(&self.reader, output.into(), Stdio::null())?;
        let pids: Vec<i32> = [writer.id(), reader.id()].into_iter().flatten().map(u32::cast_signed).collect();
        let sample = || Sample { position: Some(ProcessWork::sum(pids.clone()).run_time), patience };
        match run_unless_stalled(self.wait_for_both(writer, reader), sample).await {
            Ok(ended) => ended,
            Err(Stalled(timeout)) => Err(ProgramError::Timeout {
                program: self.writer.name(),
                timeout,
                stderr: format!("nothing has passed from it to {}", self.reader.name()),
            }),
        }
    }

    async fn wait_for_both(&self, writer: Child, reader: Child) -> Result<(), ProgramError> {
        let mut writing = pin!(wait_for(&self.writer, writer));
        let mut reading = pin!(wait_for(&self.reader, reader));
        tokio::select! {
            written = &mut writing => match written {
                Err(error) if !is_broken_pipe(&error) => Err(error),
                written => reading.await.and(written),
            },
            read = &mut reading => match read {
                Ok(()) => writing.await,
                Err(error) => match tokio::time::timeout(WRITER_GRACE, writing).await {
                    Ok(Err(cause)) if !is_broken_pipe(&cause) => Err(cause),
                    _ => Err(error),
                },
            },
        }
    }
}

fn cannot_run(program: &PgProgram) -> impl FnOnce(io::Error) -> ProgramError {
    move |source| ProgramError::Run { program: program.name(), source }
}

fn spawn(program: &PgProgram, stdin: Stdio, stdout: Stdio) -> Result<Child, ProgramError> {
    let spawned = program.command().stdin(stdin).stdout(stdout).stderr(Stdio::piped()).spawn();
    let child = spawned.map_err(cannot_run(program))?;
    steps::report(StepKind::Program, || format!("{} has begun", program.name()));
    Ok(child)
}

async fn wait_for(program: &PgProgram, mut child: Child) -> Result<(), ProgramError> {
    let mut tail = Tail::default();
    let keep = |line: &str| {
        if let Some(line) = &program.shown(line) {
            tail.push(line);
        }
    };
    each_line(child.stderr.take(), keep).await.map_err(cannot_run(program))?;
    let status = child.wait().await.map_err(cannot_run(program))?;
    steps::report(StepKind::Program, || format!("{} has ended", program.name()));
    if status.success() {
        return Ok(());
    }
    Err(ProgramError::Failed { program: program.name(), status, stderr: tail.text() })
}

fn is_broken_pipe(error: &ProgramError) -> bool {
    matches!(error, ProgramError::Failed { status, .. } if status.signal() == Some(Signal::PIPE.as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pipe(writer: &str, reader: &str) -> ProgramPipe {
        let script = |text: &str| PgProgram::new("/bin/sh").option("-c", text);
        ProgramPipe { writer: script(writer), reader: script(reader) }
    }

    #[tokio::test]
    async fn the_error_is_that_of_the_end_which_failed_first() {
        let patience = Duration::from_secs(20);
        pipe("echo a", "read line && test $line = a").run(patience).await.unwrap();
        for (writer, reader) in [
            ("echo cause >&2; exit 1", "exec cat"),
            ("echo cause >&2; exit 1", "cat; echo effect >&2; exit 1"),
            ("exec yes", "echo cause >&2; exit 1"),
            ("exec sleep 60", "echo cause >&2; exit 1"),
            ("true", "cat; echo cause >&2; exit 1"),
        ] {
            let error = pipe(writer, reader).run(patience).await.unwrap_err();
            assert!(matches!(&error, ProgramError::Failed { stderr, .. } if stderr == "cause"), "{error}");
        }
        pipe("exec yes", "true").run(patience).await.expect_err("output was left unread");
    }

    #[tokio::test]
    async fn a_pipe_without_work_stalls() {
        let error = pipe("exec sleep 60", "exec cat").run(Duration::from_millis(50)).await.unwrap_err();
        assert!(matches!(error, ProgramError::Timeout { .. }), "{error}");
    }
}

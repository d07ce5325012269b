//! How a command ends, and the exit code for that.

use std::io::ErrorKind;
use std::process::ExitCode;

use crate::terminal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Success,
    Failed,
    NeedsAttention,
    /// The command has stopped waiting, and the operation may go on.
    Unknown,
    Interrupted,
    /// The exit code of psql.
    Passed(u8),
}

impl From<Outcome> for ExitCode {
    fn from(outcome: Outcome) -> Self {
        Self::from(match outcome {
            Outcome::Success => 0,
            Outcome::Failed => 1,
            Outcome::NeedsAttention => 3,
            Outcome::Unknown => 4,
            Outcome::Interrupted => 130,
            Outcome::Passed(code) => code,
        })
    }
}

/// A write got no answer, so it may have taken effect.
#[derive(Debug, thiserror::Error)]
#[error("it is not known whether the change was made; check with `kubectl matriarch status`")]
pub(crate) struct UnansweredWrite;

/// Prints the error. A reader such as `head` that has closed the output is no error.
pub(crate) fn report(error: &anyhow::Error) -> Outcome {
    if error.downcast_ref::<terminal::OutputError>().is_some_and(|it| it.0.kind() == ErrorKind::BrokenPipe) {
        return Outcome::Success;
    }
    terminal::note(&format!("error: {error:#}"));
    if error.is::<UnansweredWrite>() { Outcome::Unknown } else { Outcome::Failed }
}

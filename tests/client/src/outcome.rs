//! Decides the outcome of a failed write attempt: *error* if the write provably did not commit, otherwise
//! *unknown*.
//!
//! - A response of severity ERROR tells an application that its write was rolled back. The exception
//!   is the SQLSTATE 08007, with which a proxy says that the outcome is unknown before the session ends.
//! - A FATAL or PANIC response proves nothing, because it may come after the local commit (P4).
//! - A lost connection or a timeout proves nothing.
//!
//! A success with a warning is no failure: drivers report it as a success, so applications believe in it.

use serde::{Deserialize, Serialize};
use tokio_postgres::error::{Severity, SqlState};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AttemptOutcome {
    /// Acknowledged: the write must be in the database exactly once.
    Ok,
    /// Refused: the write must not be in the database.
    Error,
    /// The write may or may not be in the database.
    Unknown,
}

/// Why an attempt was not acknowledged.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The statement was never sent, because there was no session.
    NotSent(anyhow::Error),
    TimedOut,
    /// The server returned an error, or the connection was lost.
    Answered(tokio_postgres::Error),
    /// The transaction failed before its COMMIT was sent, so it cannot have taken effect.
    NotCommitted(Box<Failure>),
}

impl Failure {
    pub(crate) fn outcome(&self) -> AttemptOutcome {
        match self {
            Self::NotSent(_) | Self::NotCommitted(_) => AttemptOutcome::Error,
            Self::TimedOut => AttemptOutcome::Unknown,
            Self::Answered(error) => match error.as_db_error() {
                Some(db) => outcome_of_error(db.parsed_severity(), db.code()),
                None => AttemptOutcome::Unknown,
            },
        }
    }

    /// The SQLSTATE, when the server sent one.
    pub(crate) fn code(&self) -> Option<String> {
        match self {
            Self::Answered(error) => error.code().map(|code| code.code().to_owned()),
            Self::NotSent(error) => error
                .chain()
                .find_map(|cause| cause.downcast_ref::<tokio_postgres::Error>())
                .and_then(|cause| cause.code().map(|code| code.code().to_owned())),
            Self::NotCommitted(failure) => failure.code(),
            Self::TimedOut => None,
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Self::NotSent(error) => format!("{error:#}"),
            Self::TimedOut => "no answer in time".to_owned(),
            Self::NotCommitted(failure) => format!("before COMMIT: {}", failure.text()),
            Self::Answered(error) => match error.as_db_error() {
                Some(db) => format!("{}: {}", db.severity(), db.message()),
                None => error.to_string(),
            },
        }
    }
}

fn outcome_of_error(severity: Option<Severity>, code: &SqlState) -> AttemptOutcome {
    match severity {
        Some(Severity::Error) if *code != SqlState::TRANSACTION_RESOLUTION_UNKNOWN => AttemptOutcome::Error,
        _ => AttemptOutcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_says_that_nothing_was_committed() {
        for (severity, code, outcome) in [
            (Some(Severity::Error), "57014", AttemptOutcome::Error),
            (Some(Severity::Error), "XX000", AttemptOutcome::Error),
            (Some(Severity::Error), "08007", AttemptOutcome::Unknown),
            (Some(Severity::Fatal), "57P01", AttemptOutcome::Unknown),
            (Some(Severity::Panic), "XX000", AttemptOutcome::Unknown),
            (None, "25006", AttemptOutcome::Unknown),
        ] {
            assert_eq!(
                outcome_of_error(severity, &SqlState::from_code(code)),
                outcome,
                "{severity:?} {code}"
            );
        }
    }

    #[test]
    fn silence_is_unknown_once_the_commit_is_sent() {
        assert_eq!(Failure::TimedOut.outcome(), AttemptOutcome::Unknown);
        assert_eq!(Failure::NotSent(anyhow::anyhow!("refused")).outcome(), AttemptOutcome::Error);
        let lost_before_commit = Failure::NotCommitted(Box::new(Failure::TimedOut));
        assert_eq!(lost_before_commit.outcome(), AttemptOutcome::Error, "nothing was asked to be committed");
    }
}

//! Decides the outcome of a failed write attempt: *error* if the write provably did not commit, otherwise
//! *unknown*.
//!
//! - A response of severity ERROR to an autocommitted statement proves that the statement was rolled back,
//!   except for the SQLSTATEs listed at `outcome_of_error`.
//! - A FATAL or PANIC response proves nothing, because it may come after the local commit (P4).
//! - A lost connection or a timeout proves nothing.
//! - A success with a WARNING proves nothing: the commit's wait for a standby may have been canceled (P2).

use serde::{Deserialize, Serialize};
use tokio_postgres::error::Severity;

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
    /// The statement succeeded with a warning. PostgreSQL warns if the commit's wait for a standby was
    /// canceled. That message may be translated, so every warning is treated as such a cancellation (P2).
    Warned {
        /// The warning's SQLSTATE.
        code: String,
        text: String,
    },
    /// The transaction failed before its COMMIT was sent, so it cannot have taken effect.
    NotCommitted(Box<Failure>),
}

impl Failure {
    pub(crate) fn outcome(&self) -> AttemptOutcome {
        match self {
            Self::NotSent(_) | Self::NotCommitted(_) => AttemptOutcome::Error,
            Self::TimedOut | Self::Warned { .. } => AttemptOutcome::Unknown,
            Self::Answered(error) => match error.as_db_error() {
                Some(db) => outcome_of_error(db.parsed_severity(), db.code().code()),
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
            Self::Warned { code, .. } => Some(code.clone()),
            Self::NotCommitted(failure) => failure.code(),
            Self::TimedOut => None,
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Self::NotSent(error) => format!("{error:#}"),
            Self::TimedOut => "no answer in time".to_owned(),
            Self::Warned { text, .. } => format!("WARNING: {text}"),
            Self::NotCommitted(failure) => format!("before COMMIT: {}", failure.text()),
            Self::Answered(error) => match error.as_db_error() {
                Some(db) => format!("{}: {}", db.severity(), db.message()),
                None => error.to_string(),
            },
        }
    }
}

/// Returns the outcome that a server's error proves for an autocommitted statement.
///
/// Some SQLSTATEs leave the outcome unknown even with severity ERROR: 08 (connection), 57P (shutdown), 40003
/// (completion unknown), and XX (internal error).
fn outcome_of_error(severity: Option<Severity>, code: &str) -> AttemptOutcome {
    let doubtful =
        code.starts_with("08") || code.starts_with("57P") || code.starts_with("XX") || code == "40003";
    match severity {
        Some(Severity::Error) if !doubtful => AttemptOutcome::Error,
        _ => AttemptOutcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_error_proves_that_nothing_was_committed() {
        assert_eq!(outcome_of_error(Some(Severity::Error), "25006"), AttemptOutcome::Error);
        assert_eq!(outcome_of_error(Some(Severity::Error), "40001"), AttemptOutcome::Error);
        for (severity, code) in [
            (Some(Severity::Fatal), "57P01"),
            (Some(Severity::Panic), "XX000"),
            (Some(Severity::Error), "57P01"),
            (Some(Severity::Error), "08006"),
            (Some(Severity::Error), "40003"),
            (Some(Severity::Warning), "01000"),
            (None, "25006"),
        ] {
            assert_eq!(outcome_of_error(severity, code), AttemptOutcome::Unknown, "{severity:?} {code}");
        }
    }

    #[test]
    fn silence_and_warnings_are_unknown() {
        assert_eq!(Failure::TimedOut.outcome(), AttemptOutcome::Unknown);
        let warned = Failure::Warned { code: "01000".to_owned(), text: "canceling wait".to_owned() };
        assert_eq!((warned.outcome(), warned.code().as_deref()), (AttemptOutcome::Unknown, Some("01000")));
        assert_eq!(Failure::NotSent(anyhow::anyhow!("refused")).outcome(), AttemptOutcome::Error);
        let lost_before_commit = Failure::NotCommitted(Box::new(Failure::TimedOut));
        assert_eq!(lost_before_commit.outcome(), AttemptOutcome::Error, "nothing was asked to be committed");
    }
}

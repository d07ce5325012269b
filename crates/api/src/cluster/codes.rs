//! The codes that agents send beside their messages. Programs act on a code, and only show the message.
//!
//! Released agents send no codes, so every code is optional. A newer agent may send a code that is missing
//! here, so each type reads such a code as `Unknown`, and the CRD accepts any string.

use serde::{Deserialize, Serialize};

/// Which part of `spec.postgres` a member refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusalCode {
    /// A parameter or a preloaded library.
    Parameters,
    /// A line of `spec.postgres.hba`.
    Hba,
    /// The Secret `spec.postgres.hbaSecret` has no usable value for such a line.
    HbaSecret,
    /// Parameters and lines were changed together, and PostgreSQL does not start.
    Settings,
    /// A code of a newer agent.
    #[serde(other)]
    Unknown,
}

/// The kind of a member's problem. If it has several, this is the one that comes first here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ProblemCode {
    /// The leader does not hear the member's agent.
    NotHeard,
    /// The member's volume hangs, fails or holds damaged data.
    VolumeFaulty,
    /// The member could be elected, but waits without a limit for one that may have later commits.
    ElectionWaits,
    /// The member leads, and commits wait because too few standbys acknowledge WAL.
    CommitsWait,
    /// An operation keeps failing or is blocked, such as a start, a clone or a restore.
    OperationFails,
    /// PostgreSQL keeps exiting before the member is ready.
    PostgresExits,
    /// The member is not ready, although nothing fails.
    NotReady,
    /// The member's volume is nearly full.
    VolumeNearlyFull,
    /// The member serves, but a collation has another version in its image than in the catalog.
    CollationsDiffer,
    /// A code of a newer agent.
    #[serde(other)]
    Unknown,
}

/// Why the leader changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverCode {
    /// The change was planned.
    Switchover,
    /// The former leader reported that its PostgreSQL had ended.
    PostgresEnded,
    /// The former leader was no longer heard.
    NotHeard,
    /// A user forced the promotion.
    Forced,
    /// The new leader won an election whose cause it had not observed.
    Elected,
    /// A code of a newer agent.
    #[serde(other)]
    Unknown,
}

//! The errors of a reconciliation.

use kubernetes::{CallError, ErrorClass};

use crate::{apply::ApplyError, runner::TimedOut};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The PostgresCluster cannot be deserialized. Only a change of the object ends this.
    #[error("the object cannot be read: {0}")]
    Unreadable(String),
    #[error("cannot read the cluster's objects")]
    Dereference(#[source] CallError),
    #[error("cannot write the cluster's objects")]
    Apply(#[source] ApplyError),
    #[error("cannot write the cluster's status")]
    Status(#[source] CallError),
    #[error("cannot change the cluster's finalizer or delete its objects")]
    Delete(#[source] CallError),
    #[error(transparent)]
    Timeout(#[from] TimedOut),
}

impl Error {
    /// This error's `kind` label in the metric that counts failures.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unreadable(_) => "Unreadable",
            Self::Dereference(source) | Self::Status(source) | Self::Delete(source) => source.class().code(),
            Self::Apply(ApplyError::Certificates { .. }) => "Build",
            Self::Apply(source) => source.call().map_or("Apply", |call| call.class().code()),
            Self::Timeout(_) => "Timeout",
        }
    }

    /// Whether a write lost a race with another writer, so that a quick retry is likely to succeed.
    pub fn is_conflict(&self) -> bool {
        match self {
            Self::Dereference(call) | Self::Status(call) | Self::Delete(call) => {
                call.class() == ErrorClass::Conflict
            }
            Self::Apply(source) => source.is_conflict(),
            Self::Unreadable(_) | Self::Timeout(_) => false,
        }
    }
}

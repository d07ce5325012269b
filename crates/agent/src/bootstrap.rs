//! The acts that create a cluster's first data directory, empty, from a backup or from a running server.

mod checks;
mod earlier_backups;
mod first_start;
pub(crate) mod import;
mod init_attempt;
mod init_sql;
pub(crate) mod initialise;
mod other_members;
pub(crate) mod provision;
mod restore;

use std::ops::Deref;
use std::sync::Arc;

use api::ImportStatus;
use tokio::sync::watch;

use crate::member::Member;
use init_attempt::FailedAttempt;

/// The member together with the state of its attempts to create the first data directory.
pub(crate) struct BootstrapContext {
    member: Arc<Member>,
    /// The last attempt, if it failed.
    pub(crate) failed_attempt: FailedAttempt,
    /// The state of the import, while it is this member's turn.
    pub(crate) import: watch::Sender<ImportStatus>,
}

impl BootstrapContext {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        Self { failed_attempt: FailedAttempt::default(), import: watch::Sender::default(), member }
    }
}

impl Deref for BootstrapContext {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

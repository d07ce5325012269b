//! Notes that a member sends to its peers along with its announcement (its status message for elections).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Information about a member for users. Elections do not use it, so it is not part of the announcement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberNotes {
    /// Diverged WAL that the member keeps aside (§4 step 10).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diverged_wal: Vec<api::KeptWal>,
    /// One sentence that says why the member cannot serve clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The member has been unready for at least a minute, but its replay, rewind or clone makes progress.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovering: bool,
    /// The leader only: a message about each Secret whose password fails to log in, with cause and fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords_differ: Option<String>,
    /// The leader only: the last WAL segment that is archived in every backup repository (B3).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived: Option<String>,
    /// The leader only: the gap in each repository's WAL archive. It is listed until a later backup exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_gaps: Option<BTreeMap<String, api::ArchiveGap>>,
    /// The leader only: the state of archive and backups. It is not sent to peers.
    #[serde(skip)]
    pub backup: Option<Arc<api::BackupStatus>>,
    /// The leader only: the result of applying each PostgresRole and PostgresDatabase. Not sent to peers.
    #[serde(skip)]
    pub databases: Arc<Vec<api::databases::Applied>>,
}

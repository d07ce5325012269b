//! Problems that a user may have to correct. All are shown in `/status`. Most are also reported once as an
//! Event, and some have a metric.

use serde::Serialize;

use crate::peers::MemberNotes;
use crate::reporting::member_problem::Problem;

/// The CRD's schema allows this many directories of diverged WAL in a member's status.
const MAX_DIVERGED_WAL_ENTRIES: usize = 16;

/// The problems that the agent's periodic checks last found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Findings {
    /// The leader only: roles and databases whose commits are less durable than the cluster promises (P15).
    pub lowered_durability: Vec<String>,
    /// The protocol's PostgreSQL parameters that `ALTER SYSTEM` changed or that have unexpected values (P15).
    pub foreign_settings: Vec<String>,
    /// The leader only: transactions with so many savepoints that a standby rejects connections (P29).
    pub many_savepoints: Vec<String>,
    /// The leader only: a message about each Secret whose password does not work, with the cause and the fix.
    pub passwords_differ: Option<String>,
    /// Diverged WAL that the agent saved before a rewind or clone. Only the user deletes it (§4 step 10).
    pub diverged_wal: Vec<DivergedWal>,
    /// Set while the volume is nearly full: a message that says what uses the space and what to do.
    pub volume: Option<String>,
    /// With `storage.autoGrow`: the size of the volume in bytes, while the member needs a larger one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outgrown: Option<u64>,
    /// With `outgrown`: the size of the backup that the member restores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_bytes: Option<u64>,
    /// The bytes on the volume, while the operator asks for them.
    #[serde(skip)]
    pub used_bytes: Option<u64>,
    /// A message for each of the user's queries, or files of queries, that fails. The plugin's `status` shows them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_queries: Vec<String>,
    /// The collations that have another version in the image than in the catalog, and their indexes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collations: Option<String>,
    /// Why the agent cannot listen for session proxies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_port: Option<String>,
}

impl Findings {
    /// Selects the findings to send to the peers. The leader copies them into the PostgresCluster's status.
    pub(crate) fn notes(&self, problem: Option<Problem>) -> MemberNotes {
        let kept = |kept: &DivergedWal| api::KeptWal {
            path: kept.path.clone(),
            bytes: i64::try_from(kept.bytes).unwrap_or(i64::MAX),
        };
        MemberNotes {
            diverged_wal: self.diverged_wal.iter().take(MAX_DIVERGED_WAL_ENTRIES).map(kept).collect(),
            problem_code: problem.as_ref().map(|problem| problem.code),
            problem: problem.map(|problem| problem.text),
            passwords_differ: self.passwords_differ.clone(),
            used_bytes: self.used_bytes.and_then(|bytes| i64::try_from(bytes).ok()),
            outgrown: self.outgrown.and_then(|bytes| i64::try_from(bytes).ok()),
            restore_bytes: self.restore_bytes.and_then(|bytes| i64::try_from(bytes).ok()),
            ..MemberNotes::default()
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DivergedWal {
    pub path: String,
    pub bytes: u64,
    /// Where this WAL diverged from the leader's, if known.
    pub fork: Option<String>,
    /// Whether the directory holds all the diverged WAL, or `None` if that is unknown.
    pub complete: Option<bool>,
}

//! What a user should know and may have to correct: shown in `/status`, counted in metrics, reported once as an
//! Event.

use serde::Serialize;

use crate::peers::Notes;

/// Maximum number of directories in the resource's schema.
const KEPT: usize = 16;

/// What the last inspection has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Findings {
    /// The leader only: roles and databases whose commits are less durable than the cluster promises (P15).
    pub lowered_durability: Vec<String>,
    /// The protocol's settings that were changed by `ALTER SYSTEM`, or that have unexpected values in force (P15).
    pub foreign_settings: Vec<String>,
    /// The leader only, while a standby accepts no connections: transactions with many savepoints (P29).
    pub many_savepoints: Vec<String>,
    /// The leader only: each Secret whose password does not log in, why, and what to do.
    pub passwords_differ: Option<String>,
    /// Diverged WAL that is kept aside until the user deletes its directory (§4 step 10).
    pub diverged_wal: Vec<DivergedWal>,
    /// The volume is nearly full: what takes the space, and what to do.
    pub volume: Option<String>,
}

impl Findings {
    /// The part that is sent to the peers. The leader writes it to the resource's status.
    pub(crate) fn notes(&self, problem: Option<String>) -> Notes {
        let kept = |kept: &DivergedWal| api::KeptWal {
            path: kept.path.clone(),
            bytes: i64::try_from(kept.bytes).unwrap_or(i64::MAX),
        };
        Notes {
            diverged_wal: self.diverged_wal.iter().take(KEPT).map(kept).collect(),
            problem,
            passwords_differ: self.passwords_differ.clone(),
            ..Notes::default()
        }
    }
}

/// One directory of diverged WAL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DivergedWal {
    pub path: String,
    pub bytes: u64,
    /// Where this WAL diverged from the leader's, if known.
    pub fork: Option<String>,
    /// Whether all diverged WAL is there; none if that is unknown.
    pub complete: Option<bool>,
}

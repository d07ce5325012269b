//! Problems that a user may have to correct. Each is shown in `/status`, counted in metrics, and reported
//! once as an Event.

use serde::Serialize;

use crate::peers::MemberNotes;

/// The limit that the CRD's schema sets for directories of diverged WAL.
const MAX_DIVERGED_WAL_ENTRIES: usize = 16;

/// The problems that the last inspection found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Findings {
    /// The leader only: roles and databases whose commits are less durable than the cluster promises (P15).
    pub lowered_durability: Vec<String>,
    /// Settings that the protocol owns and that `ALTER SYSTEM` changed, or whose current value is unexpected
    /// (P15).
    pub foreign_settings: Vec<String>,
    /// Transactions with many savepoints. The leader reports them while a standby accepts no connections
    /// (P29).
    pub many_savepoints: Vec<String>,
    /// The leader only: a message that names each Secret whose password fails to log in, the cause and the
    /// fix.
    pub passwords_differ: Option<String>,
    /// Diverged WAL that is kept aside until the user deletes its directory (§4 step 10).
    pub diverged_wal: Vec<DivergedWal>,
    /// Set while the volume is nearly full: a message that says what uses the space and what to do.
    pub volume: Option<String>,
}

impl Findings {
    /// Returns the findings that are sent to the peers. The leader writes them to the resource's status.
    pub(crate) fn notes(&self, problem: Option<String>) -> MemberNotes {
        let kept = |kept: &DivergedWal| api::KeptWal {
            path: kept.path.clone(),
            bytes: i64::try_from(kept.bytes).unwrap_or(i64::MAX),
        };
        MemberNotes {
            diverged_wal: self.diverged_wal.iter().take(MAX_DIVERGED_WAL_ENTRIES).map(kept).collect(),
            problem,
            passwords_differ: self.passwords_differ.clone(),
            ..MemberNotes::default()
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
    /// Whether the directory holds all the diverged WAL, or `None` if that is unknown.
    pub complete: Option<bool>,
}

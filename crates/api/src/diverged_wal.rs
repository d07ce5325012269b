//! What `matriarch-agent diverged-wal` prints, and the plugin reads. Either of them may be the newer one.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The agent's subcommand. It prints a JSON list of [`DivergedDirectory`].
pub const SHOW_COMMAND: &str = "diverged-wal";
/// The agent's subcommand that takes a [`DivergedDirectory::id`], and prints it when the directory is gone.
pub const DISCARD_COMMAND: &str = "discard-diverged-wal";

/// A directory of diverged WAL, and what it holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DivergedDirectory {
    /// Tells the directory from a later one with the same path.
    pub id: String,
    /// The path in the member's pod.
    pub path: String,
    /// The size of the directory.
    pub bytes: u64,
    /// The timeline on which the WAL diverged.
    pub timeline: Option<u32>,
    /// The position at which the WAL diverged.
    pub fork: Option<String>,
    /// The commits that were found after the fork.
    pub commits_found: u64,
    /// The records of two-phase commit that were found after the fork.
    pub two_phase_records_found: u64,
    /// The time of the first commit that was found.
    pub first_commit: Option<Timestamp>,
    /// The time of the last commit that was found.
    pub last_commit: Option<Timestamp>,
    /// Why there may be more than was found. Absent if the WAL was read whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete_because: Option<String>,
}

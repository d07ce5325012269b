//! The decision log, which stores what an agent knew and decided as one JSON object per line.
//! `cargo xtask sim --replay FILE` runs `decide` again on the logged inputs.
//!
//! `decide` depends only on the agent's `Memory`, its `View` of the cluster, and the time. The memory starts
//! empty, with one exception: in asynchronous mode, it may inherit the start time of the leader's lease from
//! the previous agent. Outside `decide`, the memory changes only when the agent wins a swap or writes a
//! record. So the log needs the agent's start, every won swap, every written record, and every view with its
//! time. A log with a missing line cannot be replayed. The log holds no secrets, because a view has none.

#[cfg(any(test, feature = "switchable-rules"))]
mod replay;

use serde::Serialize;

use crate::action::FenceToken;
use crate::decision::Decision;
use crate::record::Record;
use crate::types::Instant;
use crate::view::View;

#[cfg(any(test, feature = "switchable-rules"))]
pub use replay::{ReadFence, ReadLine, Replay};

/// One line, as an agent writes it. The first line is `Started`. Every call of `Memory::won` or
/// `Memory::wrote` must be logged before the next `Decided`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase", tag = "line")]
pub enum Line<'a> {
    /// The agent started with [`Memory::resumed`](crate::Memory::resumed).
    #[serde(rename_all = "camelCase")]
    Started { lease_from: Option<Instant> },
    /// [`Memory::won`](crate::Memory::won) was called with this token.
    Won { fence: &'a FenceToken },
    /// [`Memory::wrote`](crate::Memory::wrote) was called with this record.
    Wrote { record: &'a Record },
    /// [`decide`](crate::decide()) was called.
    Decided { now: Instant, view: &'a View, decision: &'a Decision },
}

//! Lists the operations and faults that a round can draw, and the pairs that it never draws.

mod crashes;
mod routine;

use anyhow::Result;

use super::Life;
use super::entry::{Entry, NeverDrawn};

const PARTS: &[&[Entry]] = &[routine::ENTRIES, crashes::ENTRIES];

pub(crate) const NEVER_DRAWN: &[NeverDrawn] = &[];

pub(crate) fn entries() -> impl Iterator<Item = &'static Entry> {
    PARTS.iter().copied().flatten()
}

/// Ends whatever a fault has left in force. The round's operation may still be running.
pub(crate) async fn end_faults(life: &Life<'_>) -> Result<()> {
    crate::faults::end_all(life.world).await
}

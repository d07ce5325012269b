//! Lists the operations and faults that a round can draw, and the pairs that it never draws.

mod comebacks;
mod crashes;
mod edits;
mod losses;
mod never_drawn;
mod outages;
mod removal;
mod rights;
mod routine;
mod secrets;
mod sites;
mod upgrade;
mod volumes;

use anyhow::Result;

use super::Life;
use super::entry::Entry;
pub(crate) use never_drawn::NEVER_DRAWN;

const PARTS: &[&[Entry]] = &[
    routine::ENTRIES,
    edits::ENTRIES,
    volumes::ENTRIES,
    secrets::ENTRIES,
    rights::ENTRIES,
    upgrade::ENTRIES,
    comebacks::ENTRIES,
    sites::ENTRIES,
    crashes::ENTRIES,
    losses::ENTRIES,
    outages::ENTRIES,
];

pub(crate) fn entries() -> impl Iterator<Item = &'static Entry> {
    PARTS.iter().copied().flatten()
}

/// Ends whatever a fault has left in force. The round's operation may still be running.
pub(crate) async fn end_faults(life: &Life<'_>) -> Result<()> {
    crate::faults::end_all(life.world).await
}

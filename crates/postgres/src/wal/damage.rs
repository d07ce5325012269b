//! Tells the end of a standby's WAL from a damaged record. To replay and to `pg_waldump`, both look alike (§12).

use std::time::Duration;

use ha::{Lsn, Position};

use super::PAGE;
use crate::command::waldump::{WalReadError, WalReader};

/// What the WAL files hold at a record boundary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalAt {
    /// Nothing, or the first part of a record whose rest has not arrived (P9).
    End,
    Record,
    /// A record that was flushed completely, and cannot be read.
    Damage {
        /// The end of the last complete record behind it, or else the receive position.
        true_end: Position,
    },
}

/// `received` is how far the standby has flushed WAL. What lies behind that is ignored.
pub async fn examine(
    reader: &WalReader,
    at: Position,
    received: Lsn,
    patience: Duration,
) -> Result<WalAt, WalReadError> {
    if received <= reader.segment().record_start(at.lsn) {
        return Ok(WalAt::End);
    }
    if reader.continues_at(at, patience).await? {
        return Ok(WalAt::Record);
    }
    let last_byte = Position { lsn: Lsn(received.0 - 1), ..at };
    let timeline = reader.later_timelines(last_byte).await?.pop_last().unwrap_or(at.timeline);
    // A walsender splits a record only at the end of a page.
    let timelines = [at.timeline, timeline];
    let is_partial = |from: Lsn| {
        reader.off_thread(move |reader| {
            received.0.is_multiple_of(PAGE)
                && timelines.iter().any(|it| reader.is_partial_record(*it, from, received))
        })
    };
    // A damaged length makes a record look partial, but then other records follow it.
    let next_page = Lsn((at.lsn.0 + 1).next_multiple_of(PAGE));
    let lsn = match reader.clone().until(received).range(timeline, next_page, patience).await? {
        None if is_partial(at.lsn).await => return Ok(WalAt::End),
        Some((_, end)) if end < received && is_partial(end).await => end,
        _ => received,
    };
    Ok(WalAt::Damage { true_end: Position { timeline, lsn } })
}

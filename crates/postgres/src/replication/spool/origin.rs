//! Finds where a new spool begins: the end of the WAL that came with the copy, and the moment that it shows.

use std::ops::ControlFlow;

use ha::Position;
use jiff::Timestamp;

use super::last_byte;
use super::search::{READ_TIMEOUT, commit_time};
use crate::command::controldata::ControlData;
use crate::command::waldump::{WalReadError, WalReader};
use crate::server::rejecting_standby::{end_after, end_of_files};

/// How many segments before the end are searched for a commit.
const LOOK_BACK: u64 = 16;

pub(super) async fn end_of_copy(reader: &WalReader, control: &ControlData) -> Result<Position, WalReadError> {
    let mut end = end_of_files(reader, control, READ_TIMEOUT).await?;
    // From an archive, the segment with a fork comes only under the name of the new timeline. A record that
    // crosses into that segment cannot be read on either timeline, so go on after it.
    while let Some(later) = reader.first_later_segment(end).await? {
        let Some(record) = reader.record_at_or_after(later, READ_TIMEOUT).await? else { break };
        end = end_after(reader, Position { lsn: record.start, ..later }, READ_TIMEOUT).await?;
    }
    Ok(end)
}

/// The time of the newest commit shortly before `end`. An archive may end long before its WAL was fetched.
pub(super) async fn last_commit(
    reader: &WalReader,
    end: Position,
) -> Result<Option<Timestamp>, WalReadError> {
    let (size, reader) = (reader.segment(), reader.clone().until(end.lsn));
    let last = size.segment(last_byte(end.lsn));
    let mut newest = None;
    for number in (last.saturating_sub(LOOK_BACK)..=last).rev() {
        let visit = |record| {
            newest = newest.max(commit_time(&record));
            ControlFlow::Continue(())
        };
        let from = size.start_of(number);
        reader.each_record(end.timeline, from, Some("--rmgr=Transaction"), READ_TIMEOUT, visit).await?;
        if newest.is_some() {
            break;
        }
    }
    Ok(newest)
}

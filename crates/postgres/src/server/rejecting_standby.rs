//! Handles a standby that accepts no connections: finds the end of its WAL, and promotes it.
//!
//! A standby gets into this state if it restarts while a transaction with more than 64 subtransactions is
//! open. It then rejects connections until that transaction ends, perhaps for hours (P29). So this module
//! uses no SQL: it reads the WAL files, and promotes with a signal. Tested by
//! `tests/servers/rejecting_standby.rs`.

use std::time::Duration;

use ha::Position;
use rustix::process::Signal;

use crate::command::controldata::ControlData;
use crate::command::procfs;
use crate::command::waldump::{WalReadError, WalReader};
use crate::files::durable::run_in_order;
use crate::files::layout::Layout;
use crate::files::off_thread;
use crate::server::{list_children, postmaster_pid, signal};
use crate::wal::SegmentSize;

/// Finds the end of WAL of a standby that does not stream. Returns `None` if the data directory is a base
/// backup that has not recovered to a consistent state yet (I2).
pub async fn find_end_of_files(
    layout: &Layout,
    reader: &WalReader,
    control: &ControlData,
    timeout: Duration,
) -> Result<Option<Position>, WalReadError> {
    if control.backup_pending || off_thread::exists(layout.data().join("backup_label")).await {
        return Ok(None);
    }
    end_of_files(reader, control, timeout).await.map(Some)
}

/// Finds the end of the WAL in `pg_wal`, whether the data directory is consistent or not.
pub(crate) async fn end_of_files(
    reader: &WalReader,
    control: &ControlData,
    timeout: Duration,
) -> Result<Position, WalReadError> {
    // Start the search at `redo` or at `minimum_recovery_end`, whichever is later. The start must be a WAL
    // record boundary, and both are: recovery begins at the first, and an earlier replay reached the second.
    let redo = Position { timeline: control.timeline, lsn: control.redo };
    let from = control.minimum_recovery_end.map_or(redo, |minimum| minimum.max(redo));
    end_after(reader, from, timeout).await
}

/// Finds the end of WAL, starting at `from`, which must be a WAL record boundary. Follows timeline switches.
pub(crate) async fn end_after(
    reader: &WalReader,
    from: Position,
    timeout: Duration,
) -> Result<Position, WalReadError> {
    let mut end = Position { lsn: reader.end_after(from, timeout).await?, ..from };
    // Replay continues on a later timeline if there is one.
    while let Some(later) = next_timeline(reader, end, timeout).await? {
        end.timeline = later.timeline;
        end.lsn = reader.end_after(end, timeout).await?;
    }
    Ok(end)
}

/// Finds a later timeline that has a WAL record at or after `end.lsn`.
async fn next_timeline(
    reader: &WalReader,
    end: Position,
    timeout: Duration,
) -> Result<Option<Position>, WalReadError> {
    for timeline in reader.later_timelines(end).await? {
        let later = Position { timeline, lsn: end.lsn };
        if reader.record_at_or_after(later, timeout).await?.is_some() {
            return Ok(Some(later));
        }
    }
    Ok(None)
}

pub async fn has_walreceiver(layout: &Layout, cluster_name: &str) -> std::io::Result<bool> {
    Ok(list_children(layout, cluster_name).await?.iter().flatten().any(procfs::Child::looks_like_walreceiver))
}

/// The number of the segment that is being replayed. Always `None` with `update_process_title = off`.
pub async fn replayed_segment(layout: &Layout, size: SegmentSize) -> std::io::Result<Option<u64>> {
    let children = list_children(layout, "").await?.unwrap_or_default();
    Ok(children
        .iter()
        .find_map(|child| size.parse_file_name(child.replayed_file()?))
        .map(|(_, number)| number))
}

/// Whether a login waits for a lock on a system catalog. If the primary was lost while it held that lock, only
/// a promotion releases it. Always false with `update_process_title = off`.
pub async fn has_locked_login(postmaster: i32, cluster_name: &str) -> std::io::Result<bool> {
    let cluster_name = cluster_name.to_owned();
    let children = off_thread::run(move || procfs::children(postmaster, &cluster_name)).await?;
    Ok(children.iter().any(procfs::Child::waits_at_login))
}

/// Requests a promotion as `pg_ctl promote` does: writes the file `promote` and signals the postmaster.
///
/// Write the file only once. PostgreSQL removes it when the promotion begins, so a second write could leave
/// it behind in the primary's data directory.
pub struct PromotionRequest<'a>(&'a Layout);

impl<'a> PromotionRequest<'a> {
    /// Writes the file `promote`. The postmaster removes that file during startup, so call this only after
    /// the postmaster has answered a connection attempt. A rejection counts as an answer.
    pub async fn write(layout: &'a Layout) -> std::io::Result<Self> {
        let path = layout.data().join("promote");
        // The order keeps a late write away from the next run of the server.
        run_in_order(move || std::fs::write(path, "")).await??;
        Ok(Self(layout))
    }

    /// Makes the postmaster look for the file `promote`. The postmaster ignores the signal if it cannot
    /// promote yet, so repeat this call until recovery has ended.
    pub async fn signal(&self) -> std::io::Result<()> {
        let layout = self.0.clone();
        match off_thread::run(move || postmaster_pid(&layout)).await {
            Some(postmaster) => signal(postmaster, Signal::USR1),
            None => Err(std::io::ErrorKind::NotFound.into()),
        }
    }
}

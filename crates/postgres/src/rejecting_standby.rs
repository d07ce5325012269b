//! Finds the end of WAL of a standby that accepts no connections, and promotes it.
//!
//! If a standby restarts while a transaction with more than 64 subtransactions is open, it accepts no
//! connections until that transaction ends, perhaps for hours (P29). So the end of its WAL is read from its
//! files, and it is promoted with a signal. No end of WAL is reported for a clone that has not recovered to a
//! consistent state yet (I2). Tested by `tests/servers/rejecting_standby.rs`.

use std::time::Duration;

use ha::Position;
use rustix::process::Signal;

use crate::command::controldata::ControlData;
use crate::command::waldump::{WalReadError, WalReader};
use crate::layout::Layout;
use crate::procfs;
use crate::server::{postmaster_pid, signal};

/// Finds the end of WAL of a standby that does not stream. `None` for a clone that has not recovered to a
/// consistent state yet.
pub async fn find_end_of_files(
    layout: &Layout,
    reader: &WalReader,
    control: &ControlData,
    timeout: Duration,
) -> Result<Option<Position>, WalReadError> {
    if control.backup_pending || layout.data().join("backup_label").exists() {
        return Ok(None);
    }
    // Search from the later of two known WAL record boundaries: `redo`, where recovery begins, and the
    // minimum recovery end, which replay has reached before.
    let redo = Position { timeline: control.timeline, lsn: control.redo };
    let from = control.minimum_recovery_end.map_or(redo, |minimum| minimum.max(redo));
    end_after(reader, from, timeout).await.map(Some)
}

/// Finds the end of WAL after the record boundary `from`, following switches to later timelines.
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

/// Finds a later timeline that has a record at or after this position.
async fn next_timeline(
    reader: &WalReader,
    end: Position,
    timeout: Duration,
) -> Result<Option<Position>, WalReadError> {
    for timeline in reader.later_timelines(end).map_err(WalReadError::Files)? {
        let later = Position { timeline, lsn: end.lsn };
        if reader.record_at_or_after(later, timeout).await?.is_some() {
            return Ok(Some(later));
        }
    }
    Ok(None)
}

pub fn has_walreceiver(layout: &Layout, cluster_name: &str) -> std::io::Result<bool> {
    let Some(postmaster) = postmaster_pid(layout) else { return Ok(false) };
    let children = procfs::children(postmaster, cluster_name)?;
    Ok(children.iter().any(procfs::Child::looks_like_walreceiver))
}

/// Requests a promotion as `pg_ctl promote` does, with a file and a signal.
///
/// The file is written only once. PostgreSQL removes it when the promotion begins, so a file that is written
/// again would stay in the primary's data directory.
pub struct PromotionRequest<'a>(&'a Layout);

impl<'a> PromotionRequest<'a> {
    /// Writes the file. The postmaster removes it during startup, so call this only once the postmaster
    /// answers connection attempts, even if it rejects them.
    pub fn write(layout: &'a Layout) -> std::io::Result<Self> {
        std::fs::write(layout.data().join("promote"), "")?;
        Ok(Self(layout))
    }

    /// Makes the postmaster look for the file. It ignores the signal if it cannot promote yet, so repeat this
    /// until recovery has ended.
    pub fn signal(&self) -> std::io::Result<()> {
        match postmaster_pid(self.0) {
            Some(postmaster) => signal(postmaster, Signal::USR1),
            None => Err(std::io::ErrorKind::NotFound.into()),
        }
    }
}

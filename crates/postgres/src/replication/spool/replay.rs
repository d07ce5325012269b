//! Observes and wakes the replay of a server that has no upstream.

use ha::Lsn;
use jiff::Timestamp;
use rustix::process::Signal;

use crate::files::layout::Layout;
use crate::server::session::{Session, SqlError, column, lsn_column};
use crate::server::{list_children, signal};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplayProgress {
    pub replayed: Option<Lsn>,
    /// When the last transaction ended that this run of PostgreSQL has replayed.
    pub last_transaction: Option<Timestamp>,
    /// Whether replay is paused or about to pause, as after `pg_wal_replay_pause()`.
    pub paused: bool,
}

pub async fn progress(session: &Session) -> Result<ReplayProgress, SqlError> {
    const WHAT: &str = "observe replay";
    const QUERY: &str = "\
SELECT pg_last_wal_replay_lsn()::text,
       (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000000)::bigint,
       pg_is_wal_replay_paused()";
    let row = session.row(WHAT, QUERY, &[]).await?;
    let micros: Option<i64> = column(WHAT, &row, 1)?;
    Ok(ReplayProgress {
        replayed: lsn_column(WHAT, &row, 0)?,
        last_transaction: micros.and_then(|micros| Timestamp::from_microsecond(micros).ok()),
        paused: column(WHAT, &row, 2)?,
    })
}

/// The time up to which this standby has all commits. After a start, PostgreSQL knows no commit's time until it
/// replays one. Its last checkpoint stands in then, which has the primary's time too.
pub async fn complete_until(session: &Session) -> Result<Option<Timestamp>, SqlError> {
    const QUERY: &str = "\
SELECT (extract(epoch FROM coalesce(pg_last_xact_replay_timestamp(), checkpoint_time)) * 1000000)::bigint
  FROM pg_control_checkpoint()";
    let micros: i64 = session.value("read the time that replay has reached", QUERY, &[]).await?;
    Ok(Timestamp::from_microsecond(micros).ok())
}

/// Makes the startup process look into `pg_wal` now, instead of after `wal_retrieve_retry_interval`. Only that
/// process gets the signal, because a reload of the whole server would be logged.
pub async fn wake(layout: &Layout, cluster_name: &str) -> std::io::Result<()> {
    let children = list_children(layout, cluster_name).await?.unwrap_or_default();
    children.iter().filter(|child| child.recovers()).try_for_each(|child| signal(child.pid, Signal::HUP))
}

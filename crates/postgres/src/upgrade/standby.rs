//! Converts a running standby: it joins the leader's new catalog with its own files of users' relations.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use ha::{Lsn, Position, Timeline};

use super::archive::{ArchiveOrigin, CatalogArchive};
use super::directories::{exclusively, flush_volume, refuse_if_converted, start_afresh, store_marker};
use super::new_directory::TIMEOUT;
use super::{ArchiveDigest, UpgradeError, UpgradeMarker};
use crate::command::stall::{Sample, StallDetector, Stalled};
use crate::files::durable::{self, DurableError};
use crate::replication::conflicts::{Suspects, end_blocking_sessions};
use crate::server::checkpoint::checkpoint;
use crate::server::checkpointer_pid;
use crate::server::session::{SqlError, column, lsn_column};
use crate::{Layout, Session};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Shows that a standby's files have all changes up to the leader's shutdown checkpoint. Nothing would notice
/// later that some are missing: the standby would stream, and acknowledge commits.
#[derive(Debug, Clone, Copy)]
pub struct Proof {
    system_identifier: u64,
    checkpoint: Position,
}

/// Makes the standby replay and write everything up to the checkpoint that starts at `stop`.
pub async fn prove(layout: &Layout, stop: Position) -> Result<Proof, UpgradeError> {
    let session = Session::open(layout, TIMEOUT).await?;
    replay_beyond(&session, stop.lsn).await?;
    let checkpointer = checkpointer_pid(&session).await?;
    checkpoint(layout, || Sample::of_program(checkpointer, TIMEOUT)).await?;
    let proof = read_control_file(&session).await?;
    if proof.checkpoint != stop {
        return Err(UpgradeError::Unproved { stop, found: proof.checkpoint });
    }
    Ok(proof)
}

async fn replay_beyond(session: &Session, start: Lsn) -> Result<(), UpgradeError> {
    let mut detector = StallDetector::default();
    loop {
        let replayed =
            session.lsn("read the replay position", "SELECT pg_last_wal_replay_lsn()::text").await?;
        if replayed > start {
            return Ok(());
        }
        let sample = Sample { position: Some(replayed.0), patience: TIMEOUT };
        if detector.remaining_patience(sample, POLL_INTERVAL).is_zero() {
            return Err(UpgradeError::Stalled(format!("replay at {replayed}"), Stalled(TIMEOUT)));
        }
        end_blocking_sessions(session, Suspects::OpenTransactions).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn read_control_file(session: &Session) -> Result<Proof, SqlError> {
    const WHAT: &str = "read the control file";
    const QUERY: &str = "SELECT system_identifier, timeline_id, checkpoint_lsn::text FROM pg_control_system(), pg_control_checkpoint()";
    let row = session.row(WHAT, QUERY, &[]).await?;
    Ok(Proof {
        system_identifier: column::<i64>(WHAT, &row, 0)?.cast_unsigned(),
        checkpoint: Position {
            timeline: Timeline(column::<i32>(WHAT, &row, 1)?.cast_unsigned()),
            lsn: lsn_column(WHAT, &row, 2)?
                .ok_or_else(|| SqlError::Answer { what: WHAT, value: "NULL".to_owned() })?,
        },
    })
}

/// Removes what an unfinished attempt has left, and returns where the leader's archive belongs.
pub async fn prepare_download(layout: &Layout) -> Result<PathBuf, UpgradeError> {
    exclusively(layout, start_afresh).await?;
    Ok(layout.upgrade_archive())
}

/// Builds the converted directory from the downloaded archive, flushes it, and stores the marker.
/// `system_identifier` is the new one.
pub async fn link(
    layout: &Layout,
    proof: Proof,
    system_identifier: u64,
    digest: &ArchiveDigest,
) -> Result<UpgradeMarker, UpgradeError> {
    let digest = digest.clone();
    let marker = exclusively(layout, move |layout| {
        refuse_if_converted(layout)?;
        let archive = CatalogArchive::open(&layout.upgrade_archive(), &digest)?;
        let ArchiveOrigin { marker, stop } = archive.origin();
        let expected = (proof.system_identifier, proof.checkpoint, system_identifier);
        if (marker.former_identifier, stop, marker.system_identifier) != expected {
            return Err(UpgradeError::Archive("belongs to another attempt"));
        }
        durable::remove_tree(&layout.upgrade_data())?;
        archive.unpack(layout)?;
        // The flush would otherwise write the archive too.
        let path = layout.upgrade_archive();
        fs::remove_file(&path).map_err(DurableError::at("remove", &path))?;
        // The control file is a primary's, but only a recovery creates the main forks of unlogged relations.
        durable::replace_if_changed(&layout.upgrade_data().join("standby.signal"), b"", 0o600)?;
        flush_volume(layout)?;
        Ok(marker)
    })
    .await?;
    store_marker(layout, marker).await?;
    Ok(marker)
}

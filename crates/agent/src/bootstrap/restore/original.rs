//! Learns how far the original cluster has written, if it still exists. The operator asks its leader, or reads
//! what that reported at its stop.
//!
//! An archive does not show whether more was written. The leader reports its position only on request,
//! because a healthy cluster writes nothing to the API server (L2).

use std::time::Duration;

use anyhow::Context as _;
use api::Restore;
use backup::PgBackRest;
use ha::Lsn;
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use crate::member::Member;

/// WAL is archived within this time after it was written: `archive_timeout` plus the time to push the file.
const ARCHIVED_AFTER: Duration = Duration::from_secs(75);
/// How long the choice of the timeline waits for the original's last segment. The replay waits without a limit.
const SEGMENT_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What a restore has learnt from the original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum OriginalReport {
    /// The original does not exist here.
    Nothing,
    /// The original does not answer and reports no problem.
    Silent {
        name: String,
    },
    /// The original does not answer, for example because it has no leader, but reports that its backups fail.
    Failure {
        name: String,
        problem: String,
    },
    Position(OriginalPosition),
}

impl OriginalReport {
    pub(super) fn position(&self) -> Option<&OriginalPosition> {
        if let Self::Position(position) = self { Some(position) } else { None }
    }
}

/// A position that the original had reached at or after the target of the restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OriginalPosition {
    /// Name of the PostgresCluster.
    pub(super) name: String,
    pub(super) lsn: Lsn,
    /// File name of the segment in which the WAL up to `lsn` ends.
    pub(super) segment: String,
}

/// Without an answer, this function waits as long as a working cluster needs to archive the target.
pub(super) async fn await_report(
    member: &Member,
    restore: &Restore,
    repository: &PgBackRest,
) -> anyhow::Result<OriginalReport> {
    let began = Instant::now();
    let target = restore.target.as_ref().and_then(|target| target.time.as_ref());
    let age = target.and_then(|time| Duration::try_from(Timestamp::now().duration_since(time.0)).ok());
    let (name, switch, stopped) = loop {
        let original = member.settings()?.original.clone();
        let wait = match original.clone() {
            Some(api::settings::Original { name, position: Some(switch), stopped, .. }) => {
                break (name, switch, stopped);
            }
            Some(original) if original.stopped => Duration::ZERO,
            Some(_) => ARCHIVED_AFTER,
            None => age.map_or(Duration::ZERO, |age| ARCHIVED_AFTER.saturating_sub(age)),
        };
        if began.elapsed() >= wait {
            return Ok(original.map_or(OriginalReport::Nothing, |it| match it.problem {
                Some(problem) => OriginalReport::Failure { name: it.name, problem },
                None => OriginalReport::Silent { name: it.name },
            }));
        }
        member.act_progress.note("waiting until the original has archived its WAL", 0, None);
        sleep(POLL_INTERVAL).await;
    };
    let began = Instant::now();
    let has_segment = |info: backup::Info| info.last_segment() >= Some(switch.segment.as_str());
    while !stopped && began.elapsed() < SEGMENT_WAIT && !repository.info().await.is_ok_and(has_segment) {
        member.act_progress.note("waiting until the original has archived its WAL", 0, None);
        sleep(POLL_INTERVAL).await;
    }
    let lsn =
        switch.lsn.parse().with_context(|| format!("the position in the status of {name} is not valid"))?;
    Ok(OriginalReport::Position(OriginalPosition { name, lsn, segment: switch.segment }))
}

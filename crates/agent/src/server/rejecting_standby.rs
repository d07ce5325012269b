//! Observes a standby that rejects connections, by reading its files and listing its processes.
//!
//! A restarted standby rejects connections while a transaction with more than 64 subtransactions is open on
//! the primary, possibly for hours (P29). The server is reported as a standby only once its WAL position is
//! known. That position is unknown while the data directory may be inconsistent.

use std::time::Duration;

use ha::{Instant, Lsn, Position, Standby};
use postgres::command::controldata::ControlData;
use postgres::command::rewind::find_missing_start;
use postgres::command::waldump::WalReader;
use postgres::files::off_thread;
use postgres::server::rejecting_standby;

use crate::clock;
use crate::server::local_server::LocalServer;

/// A server that has just started gets this long to accept connections before its files are read.
const STARTUP_GRACE: Duration = Duration::from_secs(3);
/// Each read of the control file runs `pg_controldata`, so it is not repeated at every probe.
const CONTROL_FILE_INTERVAL: Duration = Duration::from_secs(5);
/// Replay counts as going on for this long after it has reached another segment.
const SEGMENT_PATIENCE: Duration = Duration::from_secs(10);
const WAL_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The observed state of the standby. A restart of PostgreSQL resets everything but `rejected_before`.
#[derive(Debug, Default)]
pub(super) struct RejectingStandby {
    run: u64,
    /// Since when the server has rejected connections.
    since: Option<Instant>,
    /// True if, before its last restart, PostgreSQL was rejecting connections and its WAL position was known.
    /// In that case, `observe` does not wait for `STARTUP_GRACE`.
    rejected_before: bool,
    read_at: Option<Instant>,
    /// A lower bound for the end of the standby's WAL.
    reached: Option<Position>,
    /// A lower bound for the replay position.
    checkpointed: Option<Lsn>,
    /// The highest segment that replay was seen in, and when it was first seen there.
    replayed: Option<(u64, Instant)>,
}

impl RejectingStandby {
    /// Call this when the server accepts connections.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }

    /// Returns the state of the standby, or `None` while its WAL position is unknown.
    pub(super) async fn observe(&mut self, server: &LocalServer) -> anyhow::Result<Option<Standby>> {
        let (facts, now) = (server.facts.get(), clock::now());
        if self.run != facts.run {
            let rejected_before = self.reached.is_some();
            *self = Self { run: facts.run, rejected_before, ..Self::default() };
        }
        let since = *self.since.get_or_insert(now);
        let is_early = !self.rejected_before && now.since(since) < STARTUP_GRACE;
        if is_early || !off_thread::exists(server.layout.standby_signal()).await {
            return Ok(None);
        }
        let is_rewound = server.promise.get().catching_up.is_some();
        if self.read_at.is_none_or(|at| now.since(at) >= CONTROL_FILE_INTERVAL) {
            self.read_at = Some(now);
            server.facts.update(|facts| facts.rewound_wal_end = None);
            let control = server.read_control_file(&server.binaries()?).await?;
            if is_rewound {
                measure_rewound_wal(server, &control, facts.run).await?;
            } else {
                self.reached = (!control.backup_pending).then(|| reached(&control)).max(self.reached);
                self.checkpointed = Some(reached(&control).lsn);
            }
        }
        if is_rewound {
            return Ok(None);
        }
        self.reached = facts.end.max(self.reached);
        let Some(Position { timeline, lsn }) = self.reached else { return Ok(None) };
        let receives = rejecting_standby::has_walreceiver(&server.layout, &server.config.cluster).await?;
        let detached = facts.detached && facts.upstream.is_none() && !receives;
        let segment =
            rejecting_standby::replayed_segment(&server.layout, server.segment_size().await?).await?;
        if segment > self.replayed.map(|(known, _)| known) {
            self.replayed = segment.zip(Some(now));
        }
        let is_replaying = self.replayed.is_some_and(|(_, at)| now.since(at) < SEGMENT_PATIENCE);
        Ok(Some(Standby {
            timeline,
            streaming: receives && facts.upstream.is_some(),
            upstream: facts.upstream,
            received: Some(lsn),
            received_at: None,
            replayed: self.checkpointed.filter(|_| is_replaying),
            end: facts.end.filter(|_| detached),
            gate: facts.gate,
            answers: false,
        }))
    }
}

/// Records where the WAL of a rewound data directory ends, so that the protocol can check whether the leader
/// still has the WAL that follows. Records `None` if the server is streaming. If the WAL with which replay
/// begins is missing, all later files are useless, so the WAL counts as ending there.
async fn measure_rewound_wal(server: &LocalServer, control: &ControlData, run: u64) -> anyhow::Result<()> {
    let reader = WalReader::new(&server.binaries()?, &server.layout.data(), control.segment);
    let streams = rejecting_standby::has_walreceiver(&server.layout, &server.config.cluster).await?;
    let end = match find_missing_start(&server.layout, control.segment).await? {
        Some(start) => Some(start),
        None if streams => None,
        None => reader.end_around(reached(control), WAL_READ_TIMEOUT).await?,
    };
    server.facts.update(|facts| facts.rewound_wal_end = end.filter(|_| facts.run == run));
    Ok(())
}

/// Returns a lower bound for the replay position.
fn reached(control: &ControlData) -> Position {
    let lsn = control.minimum_recovery_end.map_or(control.redo, |minimum| minimum.lsn.max(control.redo));
    Position { timeline: control.reached(), lsn }
}

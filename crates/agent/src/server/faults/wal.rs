//! Notices when a standby cannot read WAL that it has flushed, and stores where that WAL truly ends.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use ha::{Lsn, Position};
use parking_lot::Mutex;
use postgres::Session;
use postgres::command::waldump::WalReader;
use postgres::failover::seal::received_and_replayed;
use postgres::server::ObservedStandby;
use postgres::wal::damage::{self, WalAt};

use crate::clock;
use crate::server::local_server::LocalServer;

const PAUSE_BETWEEN_READS: Duration = Duration::from_secs(1);
/// Replay also stands while it is paused or waits for a query. Each look at the files runs `pg_waldump`.
const POLLS_PER_READ: u32 = 5;
const READ_PATIENCE: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(crate) struct WalWatch(Mutex<Positions>);

#[derive(Debug, Default, Clone, Copy)]
struct Positions {
    /// The run of PostgreSQL that has shown `received` and `replayed`.
    run: u64,
    received: Option<Position>,
    replayed: Option<Position>,
    /// How far the log reached before. PostgreSQL forgets that when it restarts.
    reached: Option<Position>,
    is_suspect: bool,
}

impl Positions {
    /// What was received on an earlier timeline than that of `at` may lie behind the fork.
    fn flushed_after(self, at: Position) -> Option<Lsn> {
        self.received
            .max(self.reached)
            .filter(|it| it.timeline >= at.timeline && it.lsn > at.lsn)
            .map(|it| it.lsn)
    }
}

impl WalWatch {
    pub(crate) fn observe(&self, run: u64, seen: &ObservedStandby) {
        let mut known = self.0.lock();
        if std::mem::replace(&mut known.run, run) != run {
            known.reached = known.reached.max(known.received);
        }
        let timeline = seen.received_timeline.unwrap_or_default().max(seen.timeline);
        known.received = seen.received.map(|lsn| Position { timeline, lsn });
        known.replayed = seen.replayed.map(|lsn| Position { timeline: seen.timeline, lsn });
    }

    /// Call this when the log is replaced or cut.
    pub(crate) fn forget(&self) {
        *self.0.lock() = Positions::default();
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.0.lock().is_suspect
    }

    fn get(&self) -> Positions {
        *self.0.lock()
    }
}

pub(super) async fn watch_replay(server: Arc<LocalServer>) {
    let (mut before, mut polls) = (None, 0);
    loop {
        tokio::time::sleep(PAUSE_BETWEEN_READS / 2).await;
        let standing = unreplayed(&server);
        let at = standing.map(|(at, _)| at);
        polls = if std::mem::replace(&mut before, at) == at { (polls + 1) % POLLS_PER_READ } else { 0 };
        let Some((at, flushed)) = standing.filter(|_| polls == 1) else { continue };
        match examine_off_thread(server.clone(), at, flushed).await {
            Ok(WalAt::Damage { .. }) if unreplayed(&server).is_some_and(|(now, _)| now == at) => {
                tracing::warn!(%at, %flushed, "replay stands at a WAL record that cannot be read");
                server.faults.wal.0.lock().is_suspect = true;
                server.facts.update(|facts| facts.end = None);
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(error = format!("{error:#}"), "the WAL could not be examined"),
        }
    }
}

/// Replay may stand because the volume hangs, and the reader's calls must not block the main loop then.
async fn examine_off_thread(server: Arc<LocalServer>, at: Position, flushed: Lsn) -> anyhow::Result<WalAt> {
    let examine = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(examine_twice(&server, at, flushed))
    };
    tokio::task::spawn_blocking(examine).await?
}

/// The replay position and the flush position, while a running standby without known damage has a backlog.
fn unreplayed(server: &LocalServer) -> Option<(Position, Lsn)> {
    let (known, facts) = (server.faults.wal.get(), server.facts.get());
    let runs = known.run == facts.run
        && facts.standby_started.is_some()
        && server.postmaster.current_state().pid().is_some();
    let is_known = known.is_suspect || server.promise.get().damaged_wal_end.is_some();
    let at = known
        .replayed
        .filter(|_| runs && !is_known && !server.faults.probes.history().is_late(clock::now()))?;
    Some((at, known.flushed_after(at)?))
}

/// Checks the `end` that was found on a standby without a stream. If it is only a damaged record, the true end
/// is in the promise afterwards. `session` is `None` if the standby rejects connections.
pub(crate) async fn verify_end(
    server: &LocalServer,
    session: Option<&Session>,
    end: Position,
) -> anyhow::Result<()> {
    let positions = async || match session {
        Some(session) => received_and_replayed(session).await,
        None => Ok((None, None)),
    };
    let flushed = positions().await?.0.max(server.faults.wal.get().flushed_after(end));
    if let Some(flushed) = flushed.filter(|flushed| *flushed > end.lsn) {
        match examine_twice(server, end, flushed).await? {
            WalAt::End => {}
            WalAt::Record => bail!("the WAL goes on after {end}"),
            WalAt::Damage { true_end } => {
                ensure!(positions().await?.1 <= Some(end.lsn), "replay has passed {end}");
                tracing::error!(readable = %end, %true_end, "the WAL on this volume is damaged");
                let note = move |promise: &mut ha::Promise| {
                    promise.damaged_wal_end = promise.damaged_wal_end.max(Some(true_end));
                };
                server.promise.update(note).await?;
            }
        }
    }
    let mut known = server.faults.wal.0.lock();
    (known.reached, known.is_suspect) = (known.reached.max(Some(end)), false);
    Ok(())
}

/// Only damage is read a second time, so a partial last record delays no election.
async fn examine_twice(server: &LocalServer, at: Position, flushed: Lsn) -> anyhow::Result<WalAt> {
    let reader = WalReader::new(&server.binaries()?, &server.layout.data(), server.segment_size().await?);
    let first = damage::examine(&reader, at, flushed, READ_PATIENCE).await?;
    if !matches!(first, WalAt::Damage { .. }) || server.promise.get().damaged_wal_end.is_some() {
        return Ok(first);
    }
    tokio::time::sleep(PAUSE_BETWEEN_READS).await;
    Ok(damage::examine(&reader, at, flushed, READ_PATIENCE).await?)
}

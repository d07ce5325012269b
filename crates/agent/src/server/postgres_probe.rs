//! Probes this member's PostgreSQL. Queries a running server, and reads the control file of a stopped one.
//!
//! A failed probe does not prove that PostgreSQL has stopped, because a backend can outlive its postmaster
//! (P7). Only the supervisor knows which processes are left. Facts that no query can show come from
//! [`super::server_facts`].

mod fork_segments;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ha::{Gate, Incarnation, Instant, Lsn, Postgres, Standby, Walsender};
use postgres::failover::promote::{fence_xid, write_first_record};
use postgres::replication::conflicts::is_replay_blocked;
use postgres::replication::standbys::WalsenderRow;
use postgres::server::checkpoint::pace_awaited_checkpoints;
use postgres::server::{Observation, ObservedPrimary, ObservedStandby, Prober};
use postgres::wal::wal_files;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::clock;
use crate::server::local_server::LocalServer;
use crate::server::planted_history::forget_planted_history;
use crate::server::postmaster::PostmasterState;
use crate::server::process_handle::ProcessHandle;
use crate::server::receiver_watchdog::find_silent_receiver;
use crate::server::rejecting_standby::RejectingStandby;
use crate::server::server_facts::ReplayState;
use crate::server::stopped_server;
use fork_segments::ForkSegments;

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// A primary with a closed gate is probed more often, because clients are waiting. The gate opens only after
/// a probe shows that enough standbys have flushed the primary's first WAL record.
const CLOSED_GATE_INTERVAL: Duration = Duration::from_millis(10);
const OLDEST_WAL_INTERVAL: Duration = Duration::from_secs(2);
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// Longer than the limits of the programs that read a stopped server.
const STOPPED_READ_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the last result stays valid while a running server does not answer. The server may be merely
/// busy. The limit is shorter than the default of `failover.fence` (3 s).
const MAX_RESULT_AGE: Duration = Duration::from_millis(2500);

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ProbedState {
    pub(crate) postgres: Postgres,
    /// When the probe began.
    pub(crate) probed_at: Instant,
}

/// Caches the oldest WAL position that this primary still has.
#[derive(Debug, Default)]
struct OldestWal {
    run: u64,
    probed_at: Option<Instant>,
    begins: Option<Lsn>,
}

pub(crate) struct PostgresProbe(watch::Receiver<ProbedState>);

impl PostgresProbe {
    pub(crate) fn start(server: Arc<LocalServer>) -> Self {
        let why = "not probed yet".to_owned();
        let (results, seen) = watch::channel(ProbedState {
            postgres: Postgres::Unknown { why },
            probed_at: Instant::default(),
        });
        tokio::spawn(probe_repeatedly(server, results));
        Self(seen)
    }

    pub(crate) fn get(&self) -> ProbedState {
        self.0.borrow().clone()
    }

    /// A subscriber is notified of every changed result, and of the first result after each act.
    pub(crate) fn subscribe(&self) -> watch::Receiver<ProbedState> {
        self.0.clone()
    }
}

async fn probe_repeatedly(server: Arc<LocalServer>, results: watch::Sender<ProbedState>) {
    let mut prober = Prober::new(server.layout.clone());
    let mut processes = server.postmaster.watch_state();
    let (mut stream, mut wal, mut rejecting) = (None, OldestWal::default(), RejectingStandby::default());
    let mut fork_segments = ForkSegments::default();
    let mut pacer = None;
    while !results.is_closed() {
        let probed_at = clock::now();
        let state = *processes.borrow_and_update();
        let postgres = match state {
            // A server that is shutting down still answers on an open session, so a query would not show the
            // shutdown. `Postgres::Starting` also stands for a server that is stopping.
            PostmasterState::Running { .. } if server.facts.get().stopping => Postgres::Starting,
            PostmasterState::Running { .. } => {
                let mut seen =
                    probe_running_server(&server, &mut prober, &mut stream, &mut wal, &mut rejecting).await;
                if let Postgres::Standby(standby) = &mut seen {
                    standby.received_at = last_arrival(standby, &results.borrow());
                }
                seen
            }
            PostmasterState::Ending { .. } => {
                Postgres::Unknown { why: "processes of PostgreSQL are still ending".to_owned() }
            }
            // Reading a hung volume would hold up all later probes.
            PostmasterState::Gone { .. }
                if server.faults.probes.history().silence(probed_at) > HUNG_AFTER =>
            {
                Postgres::Unknown { why: "its volume does not answer".to_owned() }
            }
            PostmasterState::Gone { .. } => {
                let read = tokio::time::timeout(STOPPED_READ_TIMEOUT, stopped_server::read(&server)).await;
                read.unwrap_or_else(|_| Postgres::Unknown { why: "its volume does not answer".to_owned() })
            }
        };
        if let Postgres::Unknown { why } = &postgres
            && matches!(state, PostmasterState::Running { .. })
            && keeps_last_result(&results.borrow(), probed_at)
        {
            tracing::debug!(why, "a probe has failed");
            tokio::time::sleep(PROBE_INTERVAL / 4).await;
            continue;
        }
        if let Postgres::Primary(primary) = &postgres {
            fork_segments.supply_once(&server, primary.timeline);
        }
        pacer = server
            .facts
            .get()
            .is_being_copied
            .then(|| pacer.take().unwrap_or_else(|| pace_for_copies(&server)));
        // No client waits for the first start of a new data directory, which lasts for hours in an import.
        let is_gate_closed = matches!(&postgres, Postgres::Primary(primary) if primary.gate == Gate::Closed)
            && server.promise.get().bootstrap != ha::Bootstrap::Unrecorded;
        results.send_if_modified(|last| {
            let changed = last.postgres != postgres;
            let is_first_after_act = server.acts.last_ended_at() > last.probed_at;
            *last = ProbedState { postgres, probed_at };
            changed || is_first_after_act
        });
        tokio::select! {
            () = tokio::time::sleep(if is_gate_closed { CLOSED_GATE_INTERVAL } else { PROBE_INTERVAL }) => {}
            () = server.probe_now.notified() => {}
            () = wait_for_end_of_stream(stream.as_ref()) => stream = None,
            _ = processes.changed() => {}
        }
    }
}

/// A clone asks for a spread checkpoint, which would take minutes by itself.
fn pace_for_copies(server: &LocalServer) -> AbortOnDropHandle<Infallible> {
    let layout = server.layout.clone();
    AbortOnDropHandle::new(tokio::spawn(async move { Box::pin(pace_awaited_checkpoints(&layout)).await }))
}

/// Waits until the walreceiver exits, so that a switchover notices the end of the stream at once.
async fn wait_for_end_of_stream(stream: Option<&(i32, ProcessHandle)>) {
    match stream {
        Some((_, process)) => process.wait_for_end().await,
        None => std::future::pending().await,
    }
}

/// Estimates when this standby last received new WAL. The protocol takes new WAL as a sign that the upstream
/// is alive.
///
/// PostgreSQL reports only when the upstream's last message arrived, and that message may be a mere
/// keepalive. So its time is used only if the WAL has grown since the previous probe. Otherwise the old
/// estimate stays.
///
/// If the message's time is before the start of the previous probe, that start is used instead, because that
/// probe did not see the new WAL yet. Without this, a forward jump of the wall clock could make the WAL look
/// much older than it is.
fn last_arrival(seen: &Standby, before: &ProbedState) -> Option<Instant> {
    let Postgres::Standby(known) = &before.postgres else { return None };
    if seen.received > known.received {
        known.received.and(seen.received_at.max(Some(before.probed_at)))
    } else {
        known.received_at
    }
}

fn keeps_last_result(last: &ProbedState, now: Instant) -> bool {
    matches!(last.postgres, Postgres::Standby(_) | Postgres::Primary(_))
        && now.since(last.probed_at) < MAX_RESULT_AGE
}

async fn probe_running_server(
    server: &LocalServer,
    prober: &mut Prober,
    stream: &mut Option<(i32, ProcessHandle)>,
    wal: &mut OldestWal,
    rejecting: &mut RejectingStandby,
) -> Postgres {
    let run = server.facts.get().run;
    let seen = observe_unless_locked_out(server, prober).await;
    server
        .facts
        .update(|facts| facts.silent_receiver = find_silent_receiver(&seen).filter(|_| facts.run == run));
    let receiver = match &seen {
        Observation::Standby(standby) if standby.streaming => standby.receiver,
        _ => None,
    };
    if receiver != stream.as_ref().map(|(pid, _)| *pid) {
        *stream = receiver.and_then(|pid| Some((pid, ProcessHandle::open(pid)?)));
    }
    match seen {
        Observation::NotListening => Postgres::Starting,
        Observation::Starting { .. } => match rejecting.observe(server).await {
            Ok(Some(standby)) => Postgres::Standby(standby),
            Ok(None) => Postgres::Starting,
            Err(error) => {
                tracing::debug!(
                    error = format!("{error:#}"),
                    "a standby that rejects connections could not be observed"
                );
                Postgres::Starting
            }
        },
        Observation::Unknown { why } => Postgres::Unknown { why },
        Observation::Standby(seen) => {
            rejecting.forget();
            server.faults.wal.observe(run, &seen);
            match replay_state(server, prober, &seen).await {
                Ok(replay) => server.facts.update(|facts| {
                    if facts.run == run {
                        facts.replay = replay;
                        facts.is_beyond_archive &= !seen.streaming;
                        (facts.standby_started, facts.is_streaming) = (Some(seen.started), seen.streaming);
                    }
                }),
                Err(error) => return Postgres::Unknown { why: format!("{error:#}") },
            }
            Postgres::Standby(standby(server, &seen))
        }
        Observation::Primary(seen) => {
            server.facts.update(|facts| {
                if facts.run == run {
                    (facts.primary_started, facts.standby_started) = (Some(seen.started), None);
                    facts.is_being_copied = seen.walsenders.iter().any(WalsenderRow::sends_base_backup);
                }
            });
            if server.facts.get().first_record.is_none() && !server.acts.is_acting() {
                // The last step of a promotion sets `first_record`, the position of the new primary's first
                // WAL record. Here it is unset and no act is running, so the promotion was cancelled or the
                // agent was killed.
                if let Err(error) = complete_interrupted_promotion(server, prober, &seen).await {
                    return Postgres::Unknown { why: format!("{error:#}") };
                }
            }
            let wal_begins = wal.find(server, seen.flushed).await;
            let primary = ha::Primary { wal_begins, ..primary(server, &seen) };
            let streaming = primary.walsenders.values().filter(|sender| sender.streaming).count();
            server.facts.update(|facts| facts.streaming_members = (facts.run == run).then_some(streaming));
            Postgres::Primary(Box::new(primary))
        }
    }
}

/// A standby whose logins hang counts as one that rejects them (P29).
async fn observe_unless_locked_out(server: &LocalServer, prober: &mut Prober) -> Observation {
    let locked_out = || Observation::Starting { why: "logins wait for a lock".to_owned() };
    // Each further attempt would leave a waiting backend behind.
    if server.facts.get().is_locked_out && server.detect_lockout().await {
        return locked_out();
    }
    match prober.observe(PROBE_TIMEOUT).await {
        Observation::Unknown { .. } if server.detect_lockout().await => locked_out(),
        seen => seen,
    }
}

async fn replay_state(
    server: &LocalServer,
    prober: &mut Prober,
    seen: &ObservedStandby,
) -> anyhow::Result<ReplayState> {
    let is_reporting = server.config.pool_role == Some(api::PoolRole::Reporting);
    Ok(if is_reporting && is_replay_blocked(prober.session(PROBE_TIMEOUT).await?).await? {
        ReplayState::Blocked
    } else if seen.paused {
        ReplayState::Paused
    } else {
        ReplayState::Running
    })
}

impl OldestWal {
    /// Returns where this primary's WAL begins. A standby that needs older WAL has to be cloned again.
    async fn find(&mut self, server: &LocalServer, flushed: Lsn) -> Option<Lsn> {
        let (run, now) = (server.facts.get().run, clock::now());
        let is_due = self.probed_at.is_none_or(|at| now.since(at) >= OLDEST_WAL_INTERVAL);
        if self.run != run || (is_due && !server.faults.probes.history().is_late(now)) {
            (self.run, self.probed_at) = (run, Some(now));
            // A slow volume must not hide the state of a server that answers.
            let found = async { tokio::time::timeout(PROBE_TIMEOUT, wal_begins(server, flushed)).await? };
            self.begins = found.await.unwrap_or_else(|error| {
                tracing::debug!(error = format!("{error:#}"), "the oldest WAL file could not be found");
                None
            });
        }
        self.begins
    }
}

async fn wal_begins(server: &LocalServer, flushed: Lsn) -> anyhow::Result<Option<Lsn>> {
    Ok(wal_files::find_first_position(&server.layout, server.segment_size().await?, flushed).await?)
}

async fn complete_interrupted_promotion(
    server: &LocalServer,
    prober: &mut Prober,
    seen: &ObservedPrimary,
) -> anyhow::Result<()> {
    let session = prober.session(PROBE_TIMEOUT).await?;
    let first = write_first_record(session).await?;
    let fence = fence_xid(session).await?;
    forget_planted_history(server, seen.timeline).await?;
    server.facts.update(|facts| {
        facts.first_record.get_or_insert(first);
        facts.fence_xid.get_or_insert(fence);
    });
    Ok(())
}

fn standby(server: &LocalServer, seen: &ObservedStandby) -> ha::Standby {
    let facts = server.facts.get();
    let quiet = !seen.has_upstream && !seen.streaming && facts.upstream.is_none();
    ha::Standby {
        timeline: seen.timeline,
        upstream: facts.upstream,
        streaming: seen.streaming,
        received: seen.received,
        received_at: seen.heard_ago.map(|ago| clock::now().before(ago)),
        replayed: seen.replayed,
        end: facts.end.filter(|_| quiet),
        gate: facts.gate,
        answers: true,
    }
}

fn primary(server: &LocalServer, seen: &ObservedPrimary) -> ha::Primary {
    let facts = server.facts.get();
    let mut walsenders: BTreeMap<Incarnation, Walsender> = BTreeMap::new();
    for sender in &seen.walsenders {
        let Some(member) = sender.member() else { continue };
        // Two connections of one member count as one member (I10), with the higher flush position.
        let entry = walsenders.entry(member).or_insert(Walsender {
            streaming: false,
            flushed: None,
            replayed: None,
            replay_lag_millis: None,
        });
        if sender.is_streaming() {
            entry.streaming = true;
            entry.flushed = entry.flushed.max(sender.flushed);
            entry.replayed = entry.replayed.max(sender.replayed);
            entry.replay_lag_millis = sender.replay_lag_millis;
        }
    }
    ha::Primary {
        timeline: seen.timeline,
        control_timeline: seen.control_timeline,
        gate: facts.gate,
        names: facts.names,
        flushed: seen.flushed,
        // The gate opens only when enough standbys have flushed this primary's first WAL record. While that
        // record's position is unknown, use an LSN that no standby can reach.
        first_record: facts.first_record.unwrap_or(Lsn(u64::MAX)),
        fence_xid: facts.fence_xid,
        walsenders,
        prepared: facts.prepared,
        provisioned: facts.provisioned,
        wal_begins: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    fn streams(received: Option<u64>, received_at: Option<u64>) -> Standby {
        let Postgres::Standby(standby) = fixtures::standby(Some(1)) else { unreachable!() };
        Standby { received: received.map(Lsn), received_at: received_at.map(Instant), ..standby }
    }

    #[test]
    fn new_wal_arrived_after_the_previous_probe_and_the_senders_last_message() {
        let arrived = |known: Standby, seen: Standby| {
            last_arrival(&seen, &ProbedState { postgres: Postgres::Standby(known), probed_at: Instant(50) })
        };
        let known = streams(Some(100), Some(20));
        assert_eq!(arrived(known.clone(), streams(Some(200), Some(70))), Some(Instant(70)));
        assert_eq!(arrived(known.clone(), streams(Some(200), Some(3))), Some(Instant(50)), "a clock jump");
        assert_eq!(arrived(known, streams(Some(100), Some(70))), Some(Instant(20)), "only a keepalive");
        assert_eq!(arrived(streams(None, None), streams(Some(100), Some(70))), None, "the stream's start");
    }
}

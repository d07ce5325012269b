//! Stops PostgreSQL, cleanly or immediately.
//!
//! An immediate stop kills every process, and is used for fencing (§5, P7). A clean stop first pauses
//! archiving (P17). PostgreSQL then writes its last WAL record, the shutdown checkpoint, and sends it to the
//! standbys. Each walsender exits once its standby has that record. The agent kills the server once every
//! walsender has exited, or 200 ms after the checkpoint, except in asynchronous mode. In either mode, it
//! kills a server whose stop stalls.
//!
//! The stop cannot end a commit that waits for standbys, and no standby can connect once it has begun. If too few
//! stream, the stop stalls and the server is killed. Emptying the standby names would acknowledge those commits.
//!
//! The agent may also terminate a stuck walsender before the checkpoint. Suppose that a standby freezes while
//! its walsender still has WAL to send. The walsender then blocks in a write. PostgreSQL waits for it and
//! does not begin the shutdown checkpoint. Terminating the walsender lets the stop go on. But its standby
//! then misses the checkpoint record, and cannot take over without it. So the agent terminates a walsender
//! only if another standby keeps up (`crates/postgres/tests/servers/planned_stop.rs`), and if the last commits do
//! not need it.
//!
//! A passive member never takes over, and gets the last WAL from the next primary. So its walsender is
//! terminated as soon as the stop begins. The same goes for the consumers of logical slots.

pub(crate) mod checkpoints;
mod consumers;

use std::convert::Infallible;
use std::time::Duration;

use anyhow::Context as _;
use api::DurabilityMode;
use ha::{Gate, Instant, Names, StopMode};
use postgres::command::stall::{poll_interval, run_unless_stalled};
use postgres::failover::promote::{flush_position, in_recovery};
use postgres::replication::standbys::{WalsenderRow, is_commit_waiting, walsenders};
use postgres::server::checkpointer_pid;
use postgres::{Session, wal::archiver};

use crate::acts::replication::logical_slots;
use crate::backups::FinalPush;
use crate::clock;
use crate::member::Member;
use crate::server::postmaster::StopOutcome;
use crate::server::process_handle::ProcessHandle;
use crate::server::stopped_server;

/// The agent kills the server if a clean stop makes no progress for this long. The shutdown checkpoint has no
/// time limit while it makes progress. Once it is written, the server gets at most this long to exit. On a
/// primary, `end_early` usually kills the server much sooner, except in asynchronous mode (P17).
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a running archive command may take to end.
const ARCHIVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a standby may take to flush the shutdown checkpoint record.
const LAST_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the checkpointer may take to write the cumulative statistics and exit.
const CHECKPOINTER_EXIT_TIMEOUT: Duration = Duration::from_millis(50);
/// If walsenders still run this long after a clean stop began, the agent polls the control file for the
/// shutdown checkpoint.
const SLOW_STOP_AFTER: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a stop is put off for standbys that connect again, as they do after a change of the standby names.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A walsender counts as stuck if it needs longer than this to send the WAL written before the stop.
const STUCK_AFTER: Duration = Duration::from_millis(100);
/// Pause between signals to a stuck walsender. The first signal only interrupts its current write.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);
/// The same for the walsender of a passive member, which must not delay the stop noticeably.
const PASSIVE_SIGNAL_INTERVAL: Duration = Duration::from_millis(5);
/// How long all walsenders may run on in the stop for a major upgrade.
const UPGRADE_WALSENDER_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct WalsenderProcess {
    process: ProcessHandle,
    /// The walsender did not send all WAL from before the stop within `STUCK_AFTER`, and commits can do without it.
    stuck: bool,
    /// The walsender's standby keeps up and can take over.
    can_take_over: bool,
}

/// The processes that a clean stop waits for.
#[derive(Debug)]
struct AwaitedProcesses {
    checkpointer: Option<ProcessHandle>,
    streams: Vec<WalsenderProcess>,
    /// The walsenders of passive members and of logical slots. They are not in `streams`.
    passive: Vec<ProcessHandle>,
}

pub(crate) async fn stop_postgres(member: &Member, mode: StopMode) -> anyhow::Result<()> {
    match mode {
        StopMode::Immediate => member.server.postmaster.kill_all().await?,
        StopMode::Fast => Box::pin(stop_fast(member)).await?,
    }
    member.server.facts.reset();
    Ok(())
}

async fn stop_fast(member: &Member) -> anyhow::Result<()> {
    let began = clock::now();
    let is_deleted = Box::pin(FinalPush::prepare(&member.backups)).await;
    let session = prepare_stop(member).await;
    // Proxies hold their clients from here on, so this comes after everything slow.
    let _holding = member.proxies.hold_transactions().await;
    let awaited = match async { find_awaited_processes(member, &session?).await }.await {
        Ok(awaited) => awaited,
        Err(error) => {
            tracing::info!(
                error = format!("{error:#}"),
                "the stop could not be prepared and may take longer"
            );
            None
        }
    };
    let (asked, final_push) = (clock::now(), FinalPush::plan(&member.backups, is_deleted));
    // The agent must notice at once that PostgreSQL is stopping. In a switchover, the standbys seal as soon
    // as their streams end. If the leader still saw itself as serving, it would mistake those seals for an
    // attempt to replace it. It would then raise its epoch, and the switchover would start over.
    let _stopping = member.server.facts.mark_stopping();
    member.server.probe_now.notify_one();
    let how = tokio::select! {
        stopped = member.server.postmaster.stop_fast(wait_for_stop_timeout(member)) => match stopped? {
            StopOutcome::Killed => "killed, it took too long",
            StopOutcome::NotRunning => "it did not run",
            StopOutcome::Ended(_) => "by itself",
        },
        how = end_early(member, awaited.as_ref()) => how?,
        never = end_passive_walsenders(awaited.as_ref()) => match never {},
    };
    let millis = |to: Instant, from: Instant| u64::try_from(to.since(from).as_millis()).unwrap_or(u64::MAX);
    let (prepared_millis, stop_millis) = (millis(asked, began), millis(clock::now(), asked));
    tracing::info!(how, prepared_millis, stop_millis, "stopped");
    if let Some(push) = final_push {
        Box::pin(push.run(&member.backups)).await;
    }
    Ok(())
}

/// Stops a primary and lets it exit by itself, because a major upgrade needs every standby and every consumer
/// of a slot to have all its WAL. Calls `on_pause` when clients begin to wait.
pub(crate) async fn stop_for_upgrade(member: &Member, on_pause: impl FnOnce()) -> anyhow::Result<()> {
    let session = prepare_stop(member).await?;
    on_pause();
    let _holding = member.proxies.hold_transactions().await;
    let awaited = find_awaited_processes(member, &session).await?.context("PostgreSQL is a standby")?;
    if let Err(error) = Box::pin(consumers::await_confirmations(member, &session)).await {
        // They may still confirm during the stop, and `pg_upgrade` checks that.
        tracing::warn!(error = format!("{error:#}"), "the consumers have not confirmed before the stop");
    }
    drop(session);
    let _stopping = member.server.facts.mark_stopping();
    member.server.probe_now.notify_one();
    let stopped = tokio::select! {
        stopped = member.server.postmaster.stop_fast(wait_for_stop_timeout(member)) => stopped,
        never = end_late_walsenders(member, &awaited) => match never {},
    };
    // If the server still runs, the main loop has to open the gate again.
    stopped.inspect_err(|_| member.server.facts.update(|facts| facts.gate = Gate::Closed))?;
    member.server.facts.reset();
    Ok(())
}

/// A standby that keeps up is spared until the shutdown checkpoint is written, however long that takes.
async fn end_late_walsenders(member: &Member, awaited: &AwaitedProcesses) -> Infallible {
    tokio::time::sleep(UPGRADE_WALSENDER_GRACE).await;
    let mut is_written = false;
    loop {
        awaited.passive.iter().for_each(ProcessHandle::terminate);
        for stream in awaited.streams.iter().filter(|stream| is_written || !stream.can_take_over) {
            stream.process.terminate();
        }
        is_written = stopped_server::is_primary_shut_down(&member.server).await;
        tokio::time::sleep(LAST_FLUSH_TIMEOUT).await;
    }
}

/// Writes checkpoints and pauses archiving.
async fn prepare_stop(member: &Member) -> anyhow::Result<Session> {
    checkpoints::write_until_short(member).await?;
    let session = Session::open(&member.server.layout, SQL_TIMEOUT).await?;
    Box::pin(logical_slots::prepare_stop(member, &session)).await;
    let facts = member.server.facts.get();
    // Unknown names would be written as the placeholder, and then no commit could end.
    if facts.names != Names::Unknown || in_recovery(&session).await? {
        let settings = member.configuration(facts.upstream.as_ref(), &facts.names, facts.gate_state())?;
        if let Err(error) =
            archiver::suspend(&member.server.layout, &session, &settings, ARCHIVER_TIMEOUT).await
        {
            tracing::info!(
                error = telemetry::report(&error),
                "archiving could not be paused before the stop"
            );
        }
    }
    let began = clock::now();
    while clock::now().since(began) < RECONNECT_TIMEOUT
        && is_commit_waiting(&session).await?
        && !can_acknowledge(&facts.names, walsenders(&session).await?.iter().filter(|it| it.is_streaming()))
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(session)
}

/// Whether the standbys of these walsenders are enough to release a commit.
fn can_acknowledge<'a>(names: &Names, senders: impl Iterator<Item = &'a WalsenderRow>) -> bool {
    let Names::Quorum { members, acks } = names else { return true };
    senders.filter_map(WalsenderRow::member).filter(|it| members.contains(it)).count() >= *acks as usize
}

/// Returns `None` on a standby. On a primary, looks up the walsenders and the checkpointer now, because a
/// stopping server accepts no queries.
async fn find_awaited_processes(
    member: &Member,
    session: &Session,
) -> anyhow::Result<Option<AwaitedProcesses>> {
    if in_recovery(session).await? {
        return Ok(None);
    }
    let written = flush_position(session).await?;
    let since = clock::now();
    let consumers = logical_slots::consumer_pids(member, session).await?;
    // A streaming walsender may have no `sent` position. It is then neither stuck nor keeping up (P14).
    let is_stuck = |sender: &WalsenderRow| {
        sender.is_streaming()
            && sender.sent.is_some_and(|at| at < written)
            && sender.passive_member().is_none()
            && !consumers.contains(&sender.pid)
    };
    let keeps_up =
        |sender: &WalsenderRow| sender.is_streaming() && sender.sent.is_some_and(|at| at >= written);
    let mut senders = walsenders(session).await?;
    while senders.iter().any(is_stuck) && clock::now().since(since) < STUCK_AFTER {
        tokio::time::sleep(POLL_INTERVAL).await;
        senders = walsenders(session).await?;
    }
    let are_others_enough =
        can_acknowledge(&member.server.facts.get().names, senders.iter().filter(|it| keeps_up(it)));
    let stream = |sender: &WalsenderRow| {
        let (stuck, can_take_over) =
            (is_stuck(sender) && are_others_enough, keeps_up(sender) && sender.member().is_some());
        Some(WalsenderProcess { process: ProcessHandle::open(sender.pid)?, stuck, can_take_over })
    };
    // A consumer may have connected during the wait.
    let mut passive = logical_slots::consumer_pids(member, session).await?;
    passive.extend(senders.iter().filter(|it| it.passive_member().is_some()).map(|it| it.pid));
    let streams = senders.iter().filter(|it| !passive.contains(&it.pid)).filter_map(stream).collect();
    let passive = passive.into_iter().filter_map(ProcessHandle::open).collect();
    let checkpointer = ProcessHandle::open(checkpointer_pid(session).await?);
    Ok(Some(AwaitedProcesses { checkpointer, streams, passive }))
}

async fn end_passive_walsenders(awaited: Option<&AwaitedProcesses>) -> Infallible {
    let walsenders = awaited.map_or(&[][..], |awaited| &awaited.passive);
    walsenders.iter().for_each(ProcessHandle::terminate);
    for walsender in walsenders {
        while tokio::time::timeout(PASSIVE_SIGNAL_INTERVAL, walsender.wait_for_end()).await.is_err() {
            walsender.terminate();
        }
    }
    std::future::pending().await
}

/// Kills the server once the shutdown checkpoint is durable and the responsive standbys have received it.
/// Without the kill, the server would keep waiting for a frozen standby. Meanwhile, each client would go
/// through a TLS handshake only to be rejected.
///
/// Never resolves in asynchronous mode, because the kill would lose commits that no standby has received. In
/// that mode, only `wait_for_stop_timeout` cuts the stop short.
async fn end_early(member: &Member, awaited: Option<&AwaitedProcesses>) -> anyhow::Result<&'static str> {
    let is_async = member.settings()?.durability.mode == DurabilityMode::Async;
    let Some(AwaitedProcesses { checkpointer, streams, .. }) =
        awaited.filter(|awaited| !awaited.streams.is_empty() && !is_async)
    else {
        return std::future::pending().await;
    };
    let mut how = "the standbys have the last record";
    if tokio::time::timeout(SLOW_STOP_AFTER, wait_for_walsenders(streams)).await.is_err() {
        tokio::select! {
            () = wait_for_shutdown_checkpoint(member) => {}
            () = end_stuck_walsenders(streams) => {}
        }
        if tokio::time::timeout(LAST_FLUSH_TIMEOUT, wait_for_walsenders(streams)).await.is_err() {
            how = "a standby did not take the last record in time";
        }
    }
    // The checkpointer's exit proves that the checkpoint is written. Up to PostgreSQL 17, the checkpointer
    // exits before the walsenders. From 18 on it waits for them, so a frozen standby keeps it running. If the
    // checkpointer does not exit in time, poll the control file instead.
    let written = match checkpointer {
        Some(checkpointer) => {
            tokio::time::timeout(CHECKPOINTER_EXIT_TIMEOUT, checkpointer.wait_for_end()).await.is_ok()
        }
        None => false,
    };
    if !written {
        wait_for_shutdown_checkpoint(member).await;
    }
    // The driver's next decision needs the state of the stopped server. The server's files no longer change,
    // so read them while the processes are being killed.
    let (killed, _) = tokio::join!(member.server.postmaster.kill_all(), stopped_server::read(&member.server));
    killed?;
    Ok(how)
}

async fn wait_for_walsenders(streams: &[WalsenderProcess]) {
    for stream in streams {
        stream.process.wait_for_end().await;
    }
}

/// Keeps terminating stuck walsenders, but only if another standby can take over. Never returns.
async fn end_stuck_walsenders(streams: &[WalsenderProcess]) {
    if !streams.iter().any(|stream| stream.can_take_over) {
        return std::future::pending().await;
    }
    loop {
        for stream in streams.iter().filter(|stream| stream.stuck) {
            stream.process.terminate();
        }
        tokio::time::sleep(SIGNAL_INTERVAL).await;
    }
}

async fn wait_for_shutdown_checkpoint(member: &Member) {
    let began = clock::now();
    while !stopped_server::is_primary_shut_down(&member.server).await {
        tokio::time::sleep(poll_interval(clock::now().since(began), POLL_INTERVAL)).await;
    }
}

/// Resolves if the stop stalls before the shutdown checkpoint is durable, or takes too long afterwards.
async fn wait_for_stop_timeout(member: &Member) {
    let written_late = async {
        tokio::time::sleep(STALL_TIMEOUT).await;
        let late = !stopped_server::is_primary_shut_down(&member.server).await;
        wait_for_shutdown_checkpoint(member).await;
        late
    };
    let sample = member.sample_server_work("writing the last checkpoint", STALL_TIMEOUT);
    if run_unless_stalled(written_late, sample).await == Ok(true) {
        tokio::time::sleep(STALL_TIMEOUT).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stop_is_done_when_the_last_walsender_has_ended_and_not_before() {
        let mut children: Vec<_> = ["0", "60"]
            .iter()
            .map(|seconds| std::process::Command::new("sleep").arg(seconds).spawn().unwrap())
            .collect();
        let stream = |(number, child): (usize, &std::process::Child)| {
            let process = ProcessHandle::open(i32::try_from(child.id()).unwrap())?;
            Some(WalsenderProcess { process, stuck: number == 1, can_take_over: number == 0 })
        };
        let streams: Vec<WalsenderProcess> = children.iter().enumerate().filter_map(stream).collect();
        assert_eq!(streams.len(), 2);
        let (soon, patience) = (Duration::from_millis(200), Duration::from_secs(20));
        assert!(tokio::time::timeout(patience, wait_for_walsenders(&streams[..1])).await.is_ok());
        assert!(tokio::time::timeout(soon, wait_for_walsenders(&streams)).await.is_err(), "one is left");
        assert!(tokio::time::timeout(soon, end_stuck_walsenders(&streams[1..])).await.is_err());
        assert!(
            tokio::time::timeout(soon, wait_for_walsenders(&streams)).await.is_err(),
            "the only standby may be needed"
        );
        assert!(tokio::time::timeout(soon, end_stuck_walsenders(&streams)).await.is_err());
        assert!(tokio::time::timeout(patience, wait_for_walsenders(&streams)).await.is_ok());
        for child in &mut children {
            child.wait().unwrap();
        }
        let gone = i32::try_from(children[1].id()).unwrap();
        assert!(ProcessHandle::open(gone).is_none(), "a reaped process has no handle");
    }
}

//! Seals a member for an election: stops its stream, stores the promise to acknowledge nothing of older
//! epochs, and finds the end of its WAL (§4 step 3, I2, I3).
//!
//! The order matters. The stream must stop before the promise is stored, and the promise must be durable
//! before the end of the WAL is reported. A seal is never taken back.

use std::time::Duration;

use anyhow::ensure;
use ha::{Epoch, MAX_SEAL_PATIENCE, Position};
use postgres::command::waldump::WalReader;
use postgres::failover::seal::{SealError, find_end_of_wal, restart_cost, stop_receiving};
use postgres::replication::conflicts::Suspects;
use postgres::server::replication_connection::ReplicationConnection;
use postgres::settings::GateState;

use super::rejecting_standby;
use crate::acts::promises::promise_seal;
use crate::member::Member;
use crate::server::faults::wal::verify_end;
use crate::server::stopped_server;

/// If the stream takes longer than this to stop, and longer than a restart would, PostgreSQL is restarted. A
/// replay conflict or a slow WAL record can keep the stream alive (P13).
const STREAM_STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// If a login takes longer than this, the agent looks whether it waits for a lock.
const LOGIN_PATIENCE: Duration = Duration::from_secs(2);
/// How long replay may stall while the agent searches for the end of the WAL. For example, replaying the drop
/// of a large table can be slow. After a timeout, the main loop tries again.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn seal(member: &Member, below: Epoch) -> anyhow::Result<()> {
    if member.server.postmaster.current_state().is_gone() {
        // No stream has to be stopped: PostgreSQL is down, and will have no upstream when it starts again.
        return promise_seal(member, below, has_stopped_leading(member).await).await;
    }
    if member.server.rejects_connections().await {
        return rejecting_standby::seal(member, below).await;
    }
    // `measure_end_of_log` needs this connection. To save time, connect while the stream is being stopped.
    let mut connection = ReplicationConnection::new(&member.server.layout);
    let (stopped, identity) =
        tokio::join!(stop_stream(member), connection.identify_system(STREAM_STOP_TIMEOUT));
    if identity.is_err() && member.server.detect_lockout().await {
        return rejecting_standby::seal(member, below).await;
    }
    if let Err(error) = stopped {
        tracing::warn!(
            error = format!("{error:#}"),
            "the stream does not stop: PostgreSQL is restarted without an upstream"
        );
        member.server.postmaster.kill_all().await?;
        promise_seal(member, below, false).await?;
        crate::acts::start::start_standby(member).await?;
    }
    member.server.facts.update(|facts| (facts.upstream, facts.detached) = (None, true));
    // Set `facts.end` only after the promise is durable, because the value is announced to the peers at once.
    let (promised, end) =
        tokio::join!(promise_seal(member, below, false), measure_end_of_log(member, &mut connection));
    promised?;
    let end = end?;
    member.server.facts.update(|facts| facts.end = Some(end));
    tracing::info!(%below, %end, "sealed");
    Ok(())
}

/// Finds the end of the WAL of a standby that has no upstream, and stores it in `server_facts`.
pub(crate) async fn find_end_of_log(member: &Member) -> anyhow::Result<Position> {
    if member.server.rejects_connections().await {
        return rejecting_standby::find_end_of_log(member).await;
    }
    let mut connection = ReplicationConnection::new(&member.server.layout);
    if connection.identify_system(LOGIN_PATIENCE).await.is_err() && member.server.detect_lockout().await {
        return rejecting_standby::find_end_of_log(member).await;
    }
    let end = measure_end_of_log(member, &mut connection).await?;
    member.server.facts.update(|facts| facts.end = Some(end));
    Ok(end)
}

async fn measure_end_of_log(
    member: &Member,
    connection: &mut ReplicationConnection,
) -> anyhow::Result<Position> {
    ensure!(member.server.facts.get().upstream.is_none(), "the standby still has an upstream");
    let session = member.server.session().await?;
    let binaries = member.server.binaries()?;
    let data = member.server.layout.data();
    let reader = WalReader::new(&binaries, &data, member.server.segment_size().await?);
    let (layout, cluster) = (&member.server.layout, &member.config.cluster);
    let end =
        find_end_of_wal(layout, &session, connection, &reader, cluster, suspects(member), STALL_TIMEOUT)
            .await?;
    Box::pin(verify_end(&member.server, Some(&session), end)).await?;
    Ok(end)
}

async fn stop_stream(member: &Member) -> anyhow::Result<()> {
    let session = member.server.session().await?;
    let names = member.server.facts.get().names;
    let settings = member.configuration(None, &names, GateState::Open)?;
    let stop =
        |timeout| stop_receiving(&member.server.layout, &session, &settings, suspects(member), timeout);
    let mut stopped = stop(STREAM_STOP_TIMEOUT).await;
    if let Err(SealError::Stuck { .. }) = stopped {
        let patience =
            restart_cost(&session).await?.min(MAX_SEAL_PATIENCE).saturating_sub(STREAM_STOP_TIMEOUT);
        if !patience.is_zero() {
            tracing::info!(
                ?patience,
                "replay is busy with one record, and a restart would take longer than waiting"
            );
            stopped = stop(patience).await;
        }
    }
    match stopped {
        Err(SealError::NotInRecovery) => {
            anyhow::bail!("a running primary must be stopped before it joins an election")
        }
        other => Ok(other?),
    }
}

/// No election waits for a passive member, so its queries go on unless they block replay.
fn suspects(member: &Member) -> Suspects {
    if member.config.is_passive() { Suspects::OpenTransactions } else { Suspects::AllSessions }
}

/// Whether this life was the leader and has stopped PostgreSQL cleanly. The caller stores the answer in the
/// promise, where the member's next life reads it.
///
/// A wrong `false` is safe. Normally the leader's seal alone is enough for an election. But if the next life
/// cannot rule out that this one still leads, its seal counts only as a standby's. The election then waits
/// until enough standbys have sealed (§2).
async fn has_stopped_leading(member: &Member) -> bool {
    let led = member.promise.get().led;
    led.is_some_and(|led| led.boot == member.server.postmaster.boot() && !led.stopped)
        && stopped_server::is_primary_shut_down(&member.server).await
        && member.server.postmaster.current_state().is_gone()
}

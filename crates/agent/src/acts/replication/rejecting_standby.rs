//! Seals and promotes a standby that rejects connections. SQL is not available, so this module uses files, a
//! restart and a signal instead (P29).
//!
//! A sealed standby may report the end of its WAL only once it can no longer stream. Without SQL, the only
//! sure way to end the stream is a restart without an upstream.
//!
//! The same holds for a standby whose logins wait for a lock that its lost primary held on a system catalog.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ha::{Epoch, FenceToken, Gate, Names, Position};
use postgres::command::stall::{Sample, run_unless_stalled};
use postgres::command::waldump::WalReader;
use postgres::failover::promote::in_recovery;
use postgres::server::has_processed_requests;
use postgres::server::rejecting_standby::{PromotionRequest, find_end_of_files, has_walreceiver};
use postgres::server::session::ConnectError;
use postgres::settings::GateState;

use super::gate::set_outgoing_gate;
use super::standby_names;
use crate::acts::promises::{give_up_damaged_wal, keep_won_record, promise_seal};
use crate::acts::record_checks::{ensure_still_won, known_won_record};
use crate::acts::start::launch_standby;
use crate::member::Member;
use crate::server::faults::wal::verify_end;
use crate::server::planted_history::{forget_planted_history, plant_history};

const WAL_READ_STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the postmaster's confirmation of a reload, and for closing the gate.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const PROMOTION_STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Seals this member against epochs older than `below`. A server that may be streaming is restarted first.
pub(super) async fn seal(member: &Member, below: Epoch) -> anyhow::Result<()> {
    let detached = member.server.facts.get().detached;
    if !detached {
        member.server.postmaster.kill_all().await?;
    }
    promise_seal(member, below, false).await?;
    if !detached {
        launch_standby(member).await?;
    }
    let end = find_end_of_log(member).await?;
    tracing::info!(%below, %end, "sealed without a session");
    Ok(())
}

pub(super) async fn find_end_of_log(member: &Member) -> anyhow::Result<Position> {
    if !member.server.facts.get().detached {
        // An earlier agent process may have set an upstream. Restart the server without an upstream.
        member.server.postmaster.kill_all().await?;
        launch_standby(member).await?;
    }
    let (binaries, data) = (member.server.binaries()?, member.server.layout.data());
    let reader = WalReader::new(&binaries, &data, member.server.segment_size().await?);
    let control = member.server.read_control_file(&binaries).await?;
    let end = find_end_of_files(&member.server.layout, &reader, &control, WAL_READ_STALL_TIMEOUT).await?;
    let end = end.context("this copy was never consistent, so the end of its WAL is not known")?;
    ensure!(!has_walreceiver(&member.server.layout, &member.config.cluster).await?, "a walreceiver runs");
    Box::pin(verify_end(&member.server, None, end)).await?;
    member.server.facts.update(|facts| facts.end = Some(end));
    Ok(end)
}

pub(super) async fn promote(
    member: &Member,
    fence: &FenceToken,
    end: Position,
    names: &Names,
) -> anyhow::Result<()> {
    let record = known_won_record(member, fence)?;
    keep_won_record(member, &record).await?;
    member.server.facts.update(|facts| (facts.names, facts.gate) = (Names::Unknown, Gate::Closed));
    let settings = member.configuration(None, names, GateState::Closed)?;
    settings.write(&member.server.layout).await?;
    member.server.postmaster.reload()?;
    ensure!(
        has_processed_requests(&member.server.layout, RESPONSE_TIMEOUT).await,
        "the postmaster does not confirm the pg_hba.conf that keeps clients out"
    );
    // A lock leaves older sessions alone, and waiting logins would go on under the open `pg_hba.conf` (P21).
    postgres::failover::gate::end_all_connections(&member.server.layout, RESPONSE_TIMEOUT).await?;
    // Its replay cannot be watched, so read the whole backlog instead.
    let readable = run_unless_stalled(Box::pin(find_end_of_log(member)), || note_reading(member)).await??;
    ensure!(readable == end, "the WAL can no longer be read up to {end}");
    give_up_damaged_wal(member).await?;
    set_outgoing_gate(member, GateState::Closed).await?;
    plant_history(&member.server, end, fence.timeline()).await?;
    ensure_still_won(member, fence).await?;
    ensure!(
        member.server.facts.get().end == Some(end),
        "the end of the WAL has changed since replication was stopped"
    );
    let promoting = run_unless_stalled(
        promote_by_signal(member),
        member.sample_server_work("promoting", PROMOTION_STALL_TIMEOUT),
    );
    let promoted = match promoting.await {
        Ok(Ok(())) => verify_promotion(member, fence, names).await,
        Ok(Err(error)) => Err(error),
        Err(stalled) => Err(stalled.into()),
    };
    if promoted.is_err() {
        // The server may already be a primary, or become one in a moment, on an unverified timeline.
        member.server.postmaster.kill_all().await?;
    }
    promoted
}

/// A winner that shows no progress gives up its term. The reader ends by itself if it stalls.
fn note_reading(member: &Member) -> Sample {
    member.act_progress.note("reading WAL", 0, None);
    if !member.server.faults.probes.history().is_late(crate::clock::now()) {
        member.act_progress.note_activity();
    }
    Sample::unknown()
}

async fn promote_by_signal(member: &Member) -> anyhow::Result<()> {
    let request = PromotionRequest::write(&member.server.layout).await?;
    loop {
        request.signal().await?;
        match member.server.session().await {
            Ok(session) if !in_recovery(&session).await? => return Ok(()),
            Ok(_) | Err(ConnectError::Starting(_) | ConnectError::Timeout(_)) => {}
            // Waiting logins may have taken all connections.
            Err(ConnectError::Failed(_)) if member.server.detect_lockout().await => {}
            Err(error) => bail!("PostgreSQL has exited during its promotion: {error}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Verifies the timeline, the closed gate and `synchronous_standby_names` before any client is served.
async fn verify_promotion(member: &Member, fence: &FenceToken, names: &Names) -> anyhow::Result<()> {
    let session = member.server.session().await?;
    let found = postgres::failover::promote::written_timeline(&session).await?;
    ensure!(found == fence.timeline(), "promoted to timeline {found} instead of {}", fence.timeline());
    let settings = member.configuration(None, names, GateState::Closed)?;
    postgres::failover::gate::close(&member.server.layout, &session, &settings, RESPONSE_TIMEOUT).await?;
    standby_names::verify_at_start(member, names).await?;
    member.server.facts.update(|facts| facts.end = None);
    member.server.probe_now.notify_one();
    forget_planted_history(&member.server, fence.timeline()).await?;
    tracing::info!(timeline = %fence.timeline(), "promoted without a session");
    Ok(())
}

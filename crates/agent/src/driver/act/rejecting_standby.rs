//! Seals and promotes a standby that rejects connections (P29). As no SQL reaches it, files, a restart and a signal
//! are used.
//!
//! Must never report the end of the log while it may still stream: only a server that was started without an upstream
//! surely does not. There are no sessions to end before its promotion.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ha::{Epoch, FenceToken, Gate, Names, Position};
use postgres::command::controldata;
use postgres::command::waldump::WalReader;
use postgres::promote::in_recovery;
use postgres::rejecting_standby::{PromotionRequest, find_end_of_files, has_walreceiver};
use postgres::server::has_processed_requests;
use postgres::session::ConnectError;
use postgres::settings::GateState;
use postgres::stall::run_unless_stalled;

use super::planted_history::{forget_planted_history, plant_history};
use super::promises::{keep_won_record, promise_seal};
use super::record_checks::{ensure_still_won, known_won_record};
use super::standby_names;
use super::start::launch_standby;
use crate::driver::context::Context;

const CONTROL: Duration = Duration::from_secs(10);
/// How long the reader of the log may do nothing.
const READ: Duration = Duration::from_secs(120);
/// Bound of the postmaster's answer, and of a statement.
const BOUND: Duration = Duration::from_secs(5);
/// How long a promotion may do nothing at all.
const STALLED: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Seals below `below`. If the server may stream, it is restarted without an upstream.
pub(super) async fn seal(context: &Context, below: Epoch) -> anyhow::Result<()> {
    let detached = context.server_facts.get().detached;
    if !detached {
        context.postmaster.kill_all().await?;
    }
    promise_seal(context, below, false).await?;
    if !detached {
        launch_standby(context).await?;
    }
    let end = find_end_of_log(context).await?;
    tracing::info!(%below, %end, "sealed without a session");
    Ok(())
}

/// Finds the end of the log in the files.
pub(super) async fn find_end_of_log(context: &Context) -> anyhow::Result<Position> {
    if !context.server_facts.get().detached {
        // An earlier agent process may have let it stream.
        context.postmaster.kill_all().await?;
        launch_standby(context).await?;
    }
    let (binaries, data) = (context.binaries()?, context.layout.data());
    let reader = WalReader::new(&binaries, &data, context.segment_size().await?);
    let control = controldata::read(&binaries, &data, CONTROL).await?;
    let end = find_end_of_files(&context.layout, &reader, &control, READ).await?;
    let end = end.context("this copy was never consistent, so the end of its log is not known")?;
    ensure!(!has_walreceiver(&context.layout, &context.config.cluster)?, "a walreceiver runs");
    context.server_facts.update(|facts| facts.end = Some(end));
    Ok(end)
}

/// Promotes to the timeline that was won, from this end of the log.
pub(super) async fn promote(
    context: &Context,
    fence: &FenceToken,
    end: Position,
    wanted: &Names,
) -> anyhow::Result<()> {
    let record = known_won_record(context, fence)?;
    keep_won_record(context, &record).await?;
    context.server_facts.update(|facts| (facts.names, facts.gate) = (Names::Unknown, Gate::Closed));
    let settings = context.configuration(None, wanted, GateState::Closed)?;
    settings.write(&context.layout).await?;
    context.postmaster.reload()?;
    ensure!(
        has_processed_requests(&context.layout, BOUND).await,
        "the postmaster does not confirm the closed gate"
    );
    plant_history(context, end, fence.timeline()).await?;
    ensure_still_won(context, fence).await?;
    ensure!(context.server_facts.get().end == Some(end), "the log has moved");
    let promoting =
        run_unless_stalled(promote_by_signal(context), context.sample_server_work("promoting", STALLED));
    let promoted = match promoting.await {
        Ok(Ok(())) => verify_promotion(context, fence, wanted).await,
        Ok(Err(error)) => Err(error),
        Err(stalled) => Err(stalled.into()),
    };
    if promoted.is_err() {
        // It may be a primary already, or become one in a moment, on whatever timeline.
        context.postmaster.kill_all().await?;
    }
    promoted
}

async fn promote_by_signal(context: &Context) -> anyhow::Result<()> {
    let request = PromotionRequest::write(&context.layout)?;
    loop {
        match context.session().await {
            Ok(session) if !in_recovery(&session).await? => return Ok(()),
            Ok(_) | Err(ConnectError::Starting(_) | ConnectError::Timeout(_)) => {}
            Err(error) => bail!("PostgreSQL has ended in its promotion: {error}"),
        }
        request.signal()?;
        tokio::time::sleep(POLL).await;
    }
}

/// Checks the timeline, and proves names and gate before anybody is served, as after a start as primary.
async fn verify_promotion(context: &Context, fence: &FenceToken, wanted: &Names) -> anyhow::Result<()> {
    let session = context.session().await?;
    let found = postgres::promote::written_timeline(&session).await?;
    ensure!(found == fence.timeline(), "promoted to timeline {found} instead of {}", fence.timeline());
    let settings = context.configuration(None, wanted, GateState::Closed)?;
    postgres::gate::close(&context.layout, &session, &settings, BOUND).await?;
    standby_names::verify_at_start(context, wanted).await?;
    context.server_facts.update(|facts| facts.end = None);
    context.probe_now.notify_one();
    forget_planted_history(context, fence.timeline()).await?;
    tracing::info!(timeline = %fence.timeline(), "promoted without a session");
    Ok(())
}

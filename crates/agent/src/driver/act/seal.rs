//! Seals a member: stops the stream, stores the promise, and finds the end of the log (§4 step 3, I2, I3).
//!
//! Must never promise before the stream has stopped, never report before the promise is durable, and never unseal.

use std::time::Duration;

use anyhow::ensure;
use ha::{Epoch, Position};
use postgres::command::waldump::WalReader;
use postgres::replication_connection::ReplicationConnection;
use postgres::seal::{SealError, find_end_of_wal, stop_receiving};
use postgres::settings::GateState;

use super::promises::promise_seal;
use super::rejecting_standby;
use crate::driver::context::Context;
use crate::driver::stopped_server;

/// How long the stream may take to stop before PostgreSQL is stopped instead (a replay conflict, P13).
const STREAM: Duration = Duration::from_secs(2);
/// How long replay may stand still while the end of the log is searched, such as during one record that drops a large
/// table. The next decision tries again.
const STALLED: Duration = Duration::from_secs(120);

pub(super) async fn seal(context: &Context, below: Epoch) -> anyhow::Result<()> {
    if context.postmaster.current_state().is_gone() {
        // No stream has to be stopped: PostgreSQL is down, and it starts without an upstream.
        promise_seal(context, below, has_ended_its_lead(context).await).await?;
        return Ok(());
    }
    if context.rejects_connections().await {
        return rejecting_standby::seal(context, below).await;
    }
    // To save time, open the connection that reports the timeline while the stream stops.
    let mut connection = ReplicationConnection::new(&context.layout);
    let (stopped, _) = tokio::join!(stop_stream(context), connection.identify_system(STREAM));
    match stopped {
        Ok(()) => {}
        Err(error) => {
            tracing::warn!(
                error = format!("{error:#}"),
                "the stream does not stop: PostgreSQL is restarted without an upstream"
            );
            context.postmaster.kill_all().await?;
            promise_seal(context, below, false).await?;
            super::start::start_standby(context).await?;
        }
    }
    context.server_facts.update(|facts| (facts.upstream, facts.detached) = (None, true));
    // Storing the end reports it to the peers, so store it only after the promise is durable.
    let (promised, end) =
        tokio::join!(promise_seal(context, below, false), measure_end_of_log(context, &mut connection));
    promised?;
    let end = end?;
    context.server_facts.update(|facts| facts.end = Some(end));
    tracing::info!(%below, %end, "sealed");
    Ok(())
}

/// Finds the end of the local log of a standby that streams from nobody.
pub(super) async fn find_end(context: &Context) -> anyhow::Result<Position> {
    if context.rejects_connections().await {
        return rejecting_standby::find_end_of_log(context).await;
    }
    let end = measure_end_of_log(context, &mut ReplicationConnection::new(&context.layout)).await?;
    context.server_facts.update(|facts| facts.end = Some(end));
    Ok(end)
}

async fn measure_end_of_log(
    context: &Context,
    connection: &mut ReplicationConnection,
) -> anyhow::Result<Position> {
    ensure!(context.server_facts.get().upstream.is_none(), "the standby streams");
    let session = context.session().await?;
    let binaries = context.binaries()?;
    let data = context.layout.data();
    let reader = WalReader::new(&binaries, &data, context.segment_size().await?);
    let (layout, cluster) = (&context.layout, &context.config.cluster);
    Ok(find_end_of_wal(layout, &session, connection, &reader, cluster, STALLED).await?)
}

async fn stop_stream(context: &Context) -> anyhow::Result<()> {
    let session = context.session().await?;
    let names = context.server_facts.get().names;
    let settings = context.configuration(None, &names, GateState::Open)?;
    match stop_receiving(&context.layout, &session, &settings, STREAM).await {
        Err(SealError::NotInRecovery) => anyhow::bail!("a running primary must be stopped, not sealed"),
        other => other?,
    }
    Ok(())
}

/// Whether this boot was the leader and stopped PostgreSQL cleanly, so that the seal ends its leadership. Unknown
/// counts as no, which is safe: a later boot then waits for its peers (§2).
async fn has_ended_its_lead(context: &Context) -> bool {
    let led_by_this_life =
        context.promise.get().led.is_some_and(|led| led.boot == context.postmaster.boot() && !led.stopped);
    if !led_by_this_life {
        return false;
    }
    stopped_server::is_primary_shut_down(context).await && context.postmaster.current_state().is_gone()
}

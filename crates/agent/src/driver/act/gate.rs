//! Opens and closes the gate: who may connect to this member (§4 steps 6 and 8, I13).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use ha::Gate;
use postgres::settings::{GateState, Settings};

use crate::driver::context::Context;

const BOUND: Duration = Duration::from_secs(5);
/// Time for waiting clients to connect before the agent queries the postmaster, which accepts no connections while it
/// handles that query.
const QUIET: Duration = Duration::from_millis(250);

/// Opens the gate of a primary, if the known record still names this boot and the fence was read.
pub(super) async fn open_to_clients(context: &Context) -> anyhow::Result<()> {
    let state = context.record.get();
    let record = state.record().context("the record is not known")?;
    let leader = record.leader.as_ref().context("the record names no leader")?;
    ensure!(
        leader.member() == context.member() && leader.boot == context.postmaster.boot(),
        "the record names {} in another life than this one",
        leader.name,
    );
    ensure!(context.promise.get().sealed_below <= record.epoch, "this member has sealed itself");
    let facts = context.server_facts.get();
    ensure!(facts.fence_xid.is_some() && facts.first_record.is_some(), "the first transaction is not known");
    let settings = context.configuration(None, &facts.names, GateState::Open)?;
    // The promise may not name this boot as leader: a seal was interrupted, or an older agent did not write it (§2).
    if context.promise.get().led.as_ref() != Some(leader) {
        let led = leader.clone();
        context.promise.update(move |promise| promise.led = Some(led)).await?;
    }
    postgres::tablespaces::refuse(&context.layout).await?;
    // From here on clients may connect.
    context.server_facts.update(|facts| facts.gate = Gate::Open);
    let opened = reload_opened(context, &settings).await;
    if opened.is_err() {
        // The gate may be open, but that is not certain. The next decision opens it again.
        context.server_facts.update(|facts| facts.gate = Gate::Closed);
    }
    opened
}

/// Opens the gate of a standby to readers, once the write route does not point to it any more.
pub(super) async fn open_to_readers(context: &Context) -> anyhow::Result<()> {
    let session = context.session().await?;
    ensure!(postgres::promote::in_recovery(&session).await?, "PostgreSQL is not a standby");
    let facts = context.server_facts.get();
    let settings = context.configuration(facts.upstream.as_ref(), &facts.names, GateState::Open)?;
    // The gate counts as open only after this succeeds. If the act is replaced earlier, it becomes due again; a
    // promotion closes the gate anyway.
    context.server_facts.update(|facts| facts.closed_by_this_agent = false);
    postgres::gate::open(&context.layout, &session, &settings, BOUND).await?;
    context.server_facts.update(|facts| facts.gate = Gate::Open);
    Ok(())
}

/// Closes the gate of the named successor while the leader stops. The gate is then already closed for the promotion,
/// and the peers can attach as soon as it begins (§4 step 6).
pub(super) async fn close_to_succeed(context: &Context) -> anyhow::Result<()> {
    let session = context.session().await?;
    let facts = context.server_facts.get();
    let settings = context.configuration(facts.upstream.as_ref(), &facts.names, GateState::Closed)?;
    let resend = ResendOnDrop(context);
    postgres::gate::close(&context.layout, &session, &settings, BOUND).await?;
    context.server_facts.update(|facts| (facts.gate, facts.closed_by_this_agent) = (Gate::Closed, true));
    std::mem::forget(resend);
    Ok(())
}

/// A guard that is dropped if closing the gate is interrupted. The server's configuration is then unknown, so the guard
/// has it written again in full.
struct ResendOnDrop<'a>(&'a Context);

impl Drop for ResendOnDrop<'_> {
    fn drop(&mut self) {
        self.0.parameters.update(|state| state.given = None);
    }
}

/// Reloads at once, because clients are waiting, and only then verifies that the postmaster has read the file.
async fn reload_opened(context: &Context, settings: &Settings) -> anyhow::Result<()> {
    settings.write_hba(&context.layout).await?;
    context.postmaster.reload()?;
    tokio::time::sleep(QUIET).await;
    let session = context.session().await?;
    Ok(postgres::gate::open(&context.layout, &session, settings, BOUND).await?)
}

//! Opens and closes the gate, the `pg_hba.conf` that admits only agents and standbys (§4 steps 6 and 8, I13).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use ha::{Gate, StopMode};
use postgres::Session;
use postgres::failover::gate::GateError;
use postgres::settings::reload::{FileErrors, ReloadError};
use postgres::settings::{GateState, ServerSettings};

use crate::acts::collations::check_new_image;
use crate::acts::stop::stop_postgres;
use crate::acts::upkeep::access::survey_once_per_run;
use crate::configuration::parameters::with_lines_of;
use crate::member::Member;
use crate::proxies::Transition;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between opening the gate and verifying the reload. The verification reloads again, and the
/// postmaster accepts no connections while it reloads. So the delay lets waiting clients connect first.
const VERIFY_DELAY: Duration = Duration::from_millis(250);

/// Opens the gate of a primary. The last known record must name this life of this member as leader. The agent
/// must already know the first WAL position and the first transaction id of this start as primary.
pub(crate) async fn open_to_clients(member: &Member) -> anyhow::Result<()> {
    check_new_image(member).await?;
    survey_once_per_run(member).await;
    let state = member.record.get();
    let record = state.record().context("the record is not known")?;
    let leader = record.leader.as_ref().context("the record names no leader")?;
    ensure!(
        leader.member() == member.id() && leader.boot == member.server.postmaster.boot(),
        "the record names {} in another pod or container than this one",
        leader.name,
    );
    ensure!(member.promise.get().sealed_below <= record.epoch, "this member has joined a newer election");
    let facts = member.server.facts.get();
    ensure!(facts.fence_xid.is_some() && facts.first_record.is_some(), "the first transaction is not known");
    let settings = member.configuration(None, &facts.names, GateState::Open)?;
    // Before clients get in, store this life in the promise as the last leader (`led`). That warns later
    // lives of this member that this one may still be serving. Winning the election normally stored it
    // already. But an older agent version may not have written `led`. Or an interrupted seal may have set
    // `led.stopped`, which says that this life no longer serves (§2).
    if member.promise.get().led.as_ref() != Some(leader) {
        let led = leader.clone();
        member.promise.update(move |promise| promise.led = Some(led)).await?;
    }
    Box::pin(super::copied_volumes::prepare_opening(member)).await?;
    Box::pin(crate::sites::prepare_opening(member, record)).await?;
    Box::pin(super::logical_slots::prepare_opening(member, record)).await?;
    postgres::files::tablespaces::refuse(&member.server.layout).await?;
    set_outgoing_gate(member, GateState::Open).await?;
    let mut opening = Opening { member, proxies_wait: Some(member.proxies.begin_opening()) };
    // From here on clients may connect.
    member.server.facts.update(|facts| facts.gate = Gate::Open);
    let opened = reload_with_open_gate(member, &settings, &mut opening).await;
    if opened.is_err() {
        // The gate's state is unknown. Report it as closed, so that the main loop tries to open it again.
        member.server.facts.update(|facts| facts.gate = Gate::Closed);
    }
    opened
}

/// Keeps subscriptions from connecting, or lets them (S10). Close this after the gate for clients, and open it
/// before. Then no crash leaves it closed on a member that serves.
pub(crate) async fn set_outgoing_gate(member: &Member, state: GateState) -> anyhow::Result<()> {
    Ok(member.config.places.outgoing_gate().set(state).await?)
}

/// Reports the gate as closed if the act fails or is cancelled before it has requested the reload.
struct Opening<'a> {
    member: &'a Member,
    /// `None` after the reload.
    proxies_wait: Option<Transition<'a>>,
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        if self.proxies_wait.is_some() {
            self.member.server.facts.update(|facts| facts.gate = Gate::Closed);
        }
    }
}

/// Opens the gate of a standby to readers, after the write Service has stopped pointing to this pod.
pub(crate) async fn open_to_readers(member: &Member) -> anyhow::Result<()> {
    check_new_image(member).await?;
    survey_once_per_run(member).await;
    let session = member.server.session().await?;
    ensure!(postgres::failover::promote::in_recovery(&session).await?, "PostgreSQL is not a standby");
    let facts = member.server.facts.get();
    let settings = member.configuration(facts.upstream.as_ref(), &facts.names, GateState::Open)?;
    // A promotion that was given up has closed it.
    set_outgoing_gate(member, GateState::Open).await?;
    // `closed_by_this_agent` tells a promotion that there are no client sessions to terminate. So clear it
    // before any client can get in.
    //
    // Set `facts.gate` only after the gate has opened. Suppose that this attempt is cancelled halfway. Then
    // `facts.gate` still says `Closed`, so upkeep tries again. The gate may already be open in the meantime.
    // That is safe, because a promotion closes the gate whatever `facts.gate` says.
    member.server.facts.update(|facts| facts.closed_by_this_agent = false);
    if let Err(error) = Box::pin(open_or_fall_back(member, &session, &settings)).await {
        if refused_lines(&error).is_some() {
            // As a primary it could not open either, so it must not look fit to lead. The next start reads
            // the spec again.
            Box::pin(stop_postgres(member, StopMode::Fast)).await?;
        }
        return Err(error);
    }
    member.server.facts.update(|facts| facts.gate = Gate::Open);
    Ok(())
}

/// Closes this standby's gate while the leader stops for a switchover to this standby. The promotion is then
/// faster, because it has no client sessions to terminate (§4 step 6). The election interrupts the wait for readers,
/// so they never delay writes.
pub(crate) async fn close_for_switchover(member: &Member) -> anyhow::Result<()> {
    member.proxies.wait_for_readers().await;
    let session = member.server.session().await?;
    let facts = member.server.facts.get();
    let settings = member.configuration(facts.upstream.as_ref(), &facts.names, GateState::Closed)?;
    let guard = ReconfigureOnDrop(member);
    postgres::failover::gate::close(&member.server.layout, &session, &settings, SQL_TIMEOUT).await?;
    member.server.facts.update(|facts| (facts.gate, facts.closed_by_this_agent) = (Gate::Closed, true));
    std::mem::forget(guard);
    Ok(())
}

/// Requests a rewrite of the whole configuration when dropped. The rewrite is needed if closing the gate
/// fails or is cancelled, because the server's configuration is then unknown.
struct ReconfigureOnDrop<'a>(&'a Member);

impl Drop for ReconfigureOnDrop<'_> {
    fn drop(&mut self) {
        self.0.parameters.update(|state| state.given = None);
    }
}

/// Reloads at once, because clients are waiting, and verifies the reload afterwards.
async fn reload_with_open_gate(
    member: &Member,
    settings: &ServerSettings,
    opening: &mut Opening<'_>,
) -> anyhow::Result<()> {
    settings.write_hba(&member.server.layout).await?;
    member.server.postmaster.reload()?;
    // Tell the proxies now, because the main loop can be 200 ms late.
    opening.proxies_wait = None;
    tokio::time::sleep(VERIFY_DELAY).await;
    let session = member.server.session().await?;
    Box::pin(open_or_fall_back(member, &session, settings)).await
}

/// Opens the gate, with the proved lines if PostgreSQL refuses the accepted ones. A server that started
/// behind a closed gate sees the user's lines here for the first time. The gate never opens without any of
/// them, because they may shut clients out.
async fn open_or_fall_back(
    member: &Member,
    session: &Session,
    settings: &ServerSettings,
) -> anyhow::Result<()> {
    let state = member.parameters.get();
    if !state.are_lines_proven() {
        // `Configure` proves them once the gate is open.
        member.parameters.update(|state| state.given = None);
    }
    let Err(error) = load_open_gate(member, session, settings).await else { return Ok(()) };
    let Some(errors) = refused_lines(&error) else { return Err(error) };
    let loaded = member.parameters.accepted_or(&member.settings()?.postgres);
    let substitute = state.proved.map(|proved| with_lines_of(&loaded, &proved));
    let Some(substitute) = substitute.filter(|it| *it != loaded) else {
        member.parameters.refuse(&loaded, errors.into());
        return Err(error);
    };
    member.parameters.fall_back(substitute, &loaded, errors.into()).await?;
    let facts = member.server.facts.get();
    let settings = member.configuration(facts.upstream.as_ref(), &facts.names, GateState::Open)?;
    load_open_gate(member, session, &settings).await
}

async fn load_open_gate(member: &Member, session: &Session, settings: &ServerSettings) -> anyhow::Result<()> {
    Ok(postgres::failover::gate::open(&member.server.layout, session, settings, SQL_TIMEOUT).await?)
}

fn refused_lines(error: &anyhow::Error) -> Option<&FileErrors> {
    match error.downcast_ref::<GateError>()? {
        GateError::Reload(ReloadError::Problems(errors)) if errors.in_access_rules => Some(errors),
        _ => None,
    }
}

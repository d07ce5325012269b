//! Maintains the other members' replication slots on this server.
//!
//! A slot keeps WAL for its member, and with `hot_standby_feedback` the rows that the member's queries see. An unused
//! slot must not fill the volume or hold back VACUUM, so it is dropped, or releases the rows. Must never create a
//! slot for a silent member, nor drop that of a member that may come back and stream.

use std::collections::BTreeSet;
use std::time::Duration;

use ha::Incarnation;
use postgres::Session;
use postgres::replication::slots::{
    Dropped, advance_slot, drop_lost_slots, drop_slots_except, ensure_slots, slots,
};
use postgres::replication_connection::release_xmin;
use postgres::roles::drop_roles_except;

use super::context::Context;
use super::removed_members;
use crate::clock;

/// Timeout of a replication command.
const BOUND: Duration = Duration::from_secs(5);
/// A member that was not heard for this long needs no new slot.
const HEARD_WITHIN: Duration = Duration::from_secs(10);

/// Maintains all slots. A standby may be the next primary, so it creates slots for the others and advances them to
/// what each has flushed. The slots of removed members are dropped, and on the primary their roles, too.
pub(super) async fn maintain(context: &Context) -> anyhow::Result<()> {
    let session = context.session().await?;
    let recovers: bool = session.value("ask whether it recovers", "SELECT pg_is_in_recovery()", &[]).await?;
    drop_invalidated(context, &session).await?;
    release_unused(context, &session, recovers).await?;
    if recovers {
        prepare_for_failover(context, &session).await?;
    }
    drop_removed_members(context, &session, recovers).await
}

/// Drops slots that PostgreSQL has invalidated. Their members get new ones when they are heard again, and are cloned
/// anew.
async fn drop_invalidated(context: &Context, session: &Session) -> anyhow::Result<()> {
    let lost = drop_lost_slots(session).await?;
    if !lost.is_empty() {
        tracing::warn!(members = ?lost, "dropped slots whose members were away for longer than WAL is kept");
        context.server_facts.update(|facts| facts.prepared.retain(|member| !lost.contains(member)));
    }
    Ok(())
}

/// Clears the `xmin` of unused slots. A standby does so at once, because the slot would hold back VACUUM on the
/// primary. A primary waits until the slot is unused twice in a row, because a standby that reconnects needs the
/// protected rows for its queries.
async fn release_unused(context: &Context, session: &Session, recovers: bool) -> anyhow::Result<()> {
    let there = slots(session).await?;
    let idle: BTreeSet<Incarnation> =
        there.iter().filter(|slot| slot.has_xmin && !slot.active).map(|slot| slot.member).collect();
    let before = context.server_facts.get().idle_slots;
    for member in idle.iter().filter(|member| recovers || before.contains(member)) {
        match release_xmin(&context.layout, *member, BOUND).await {
            Ok(()) => tracing::info!(%member, "an unused slot does not hold back VACUUM any more"),
            // The slot's member may just have reconnected.
            Err(error) => {
                tracing::info!(%member, error = telemetry::report(&error), "an unused slot still holds back VACUUM");
            }
        }
    }
    context.server_facts.update(|facts| facts.idle_slots = idle);
    Ok(())
}

/// Creates slots on a standby for the peers that may stream from it after a failover.
async fn prepare_for_failover(context: &Context, session: &Session) -> anyhow::Result<()> {
    let own = context.promise.get().incarnation;
    let (members, heard, now) = (context.replicating_members(), context.channel.heard(), clock::now());
    let others = || {
        let said = heard.values().filter(|peer| now.since(peer.heard_at) < HEARD_WITHIN);
        let said = said.map(|peer| (peer.announcement.member.incarnation, peer.announcement.flushed));
        said.filter(|(member, _)| *member != own && members.contains(member))
    };
    ensure_slots(session, &others().map(|(member, _)| member).collect()).await?;
    for (member, flushed) in others() {
        if let Some(flushed) = flushed {
            advance_slot(session, member, flushed).await?;
        }
    }
    Ok(())
}

/// Drops the slots and roles of removed members.
async fn drop_removed_members(context: &Context, session: &Session, recovers: bool) -> anyhow::Result<()> {
    let Some(present) = members_to_keep(context) else { return Ok(()) };
    if !recovers && context.server_facts.get().cleaned_up_for.as_ref() == Some(&present) {
        return Ok(());
    }
    let slots = drop_slots_except(session, &present).await?;
    let roles = if recovers { Dropped::default() } else { drop_roles_except(session, &present).await? };
    if !slots.dropped.is_empty() || !roles.dropped.is_empty() {
        tracing::info!(slots = ?slots.dropped, roles = ?roles.dropped, "dropped slots and roles of removed members");
    }
    context.server_facts.update(|facts| {
        // A member that comes back is prepared again.
        facts.prepared.retain(|member| present.contains(member));
        if slots.in_use.is_empty() && roles.in_use.is_empty() {
            facts.cleaned_up_for = Some(present);
        }
    });
    Ok(())
}

/// The members that were not removed, if that is known.
fn members_to_keep(context: &Context) -> Option<BTreeSet<Incarnation>> {
    let state = context.record.get();
    let wanted = context.cluster_config.get().settings?;
    removed_members::members_to_keep(
        state.record()?,
        wanted.members.keys(),
        &context.channel.heard(),
        &context.member(),
    )
}

//! Maintains the other members' replication slots on this server.
//!
//! A slot retains WAL for its member. With `hot_standby_feedback`, the slot's `xmin` also keeps VACUUM from
//! removing rows that the member's queries need. An unused slot must not fill the volume or hold back VACUUM,
//! so it is dropped or its `xmin` is cleared.

use std::collections::BTreeSet;
use std::time::Duration;

use ha::Incarnation;
use postgres::Session;
use postgres::catalog::roles::own_rights::restore_member_rights;
use postgres::catalog::roles::{drop_roles_except, ensure_member_group};
use postgres::failover::promote::in_recovery;
use postgres::failover::seal::received_and_replayed;
use postgres::replication::slots::{
    Dropped, advance_slot, drop_lost_slots, drop_slots_except, ensure_slots, keep_slot_within_limit, slots,
};
use postgres::replication::standbys::{end_walsender, walsenders};
use postgres::server::replication_connection::release_xmin;

use super::removed_members;
use crate::clock;
use crate::member::Member;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// A standby creates a slot for a peer only if the peer's last message is more recent than this.
const HEARD_WITHIN: Duration = Duration::from_secs(10);

/// Keeps each member's slot for as long as the member may come back. Drops the slots of removed members, and
/// on the primary also their replication roles. A standby may become the next primary, so it creates a slot
/// for each peer and advances the slot towards the position that the peer has flushed.
pub(super) async fn maintain(member: &Member) -> anyhow::Result<()> {
    let session = member.server.session().await?;
    if member.config.is_passive() || member.is_standby_site() {
        // Nobody will stream from this member, but its volume may have slots from an earlier role.
        drop_slots_except(&session, &BTreeSet::new()).await?;
        return Ok(());
    }
    let is_standby = in_recovery(&session).await?;
    drop_invalidated(member, &session).await?;
    release_unused(member, &session, is_standby).await?;
    // This fails if no slot is free, and the steps below may free one.
    let outcome = if is_standby {
        prepare_for_failover(member, &session).await
    } else {
        release_passive(member, &session).await
    };
    for (peer, flushed) in member.server.facts.get().peers_flushed {
        keep_slot_within_limit(&session, peer, flushed).await?;
    }
    drop_removed_members(member, &session, is_standby).await?;
    if !is_standby {
        ensure_member_group(&session).await?;
        restore_member_rights(&session).await?;
    }
    outcome
}

/// Drops slots that PostgreSQL has invalidated. If their members return, they get new slots and clone again.
async fn drop_invalidated(member: &Member, session: &Session) -> anyhow::Result<()> {
    let lost = drop_lost_slots(session).await?;
    if !lost.is_empty() {
        tracing::warn!(members = ?lost, "dropped slots whose members were away for longer than WAL is kept");
        member.server.facts.update(|facts| facts.prepared.retain(|peer| !lost.contains(peer)));
    }
    Ok(())
}

/// Clears the `xmin` of unused slots.
/// - A standby clears it at once, because the slot would hold back VACUUM on the primary.
/// - A primary waits until it finds the slot unused twice in a row. The slot's standby may only be
///   reconnecting, and that standby's queries still need the rows that the `xmin` protects.
async fn release_unused(member: &Member, session: &Session, is_standby: bool) -> anyhow::Result<()> {
    let existing = slots(session).await?;
    let idle: BTreeSet<Incarnation> =
        existing.iter().filter(|slot| slot.has_xmin && !slot.active).map(|slot| slot.member).collect();
    let before = member.server.facts.get().idle_slots;
    for peer in idle.iter().filter(|peer| is_standby || before.contains(peer)) {
        try_release(member, *peer).await;
    }
    member.server.facts.update(|facts| facts.idle_slots = idle);
    Ok(())
}

/// Clears the `xmin` that a passive member's slot has kept from an earlier role of its volume. A shadow's
/// receiver sends no feedback, so that `xmin` would hold back VACUUM for as long as the slot is in use.
async fn release_passive(member: &Member, session: &Session) -> anyhow::Result<()> {
    let existing = slots(session).await?;
    for walsender in walsenders(session).await? {
        let Some(peer) = walsender.passive_member() else { continue };
        if existing.iter().any(|slot| slot.member == peer && slot.has_xmin) {
            end_walsender(session, &walsender).await?;
            try_release(member, peer).await;
        }
    }
    Ok(())
}

async fn try_release(member: &Member, peer: Incarnation) {
    match release_xmin(&member.server.layout, peer, COMMAND_TIMEOUT).await {
        Ok(()) => tracing::info!(member = %peer, "an unused slot does not hold back VACUUM any more"),
        // The slot's member may just have reconnected.
        Err(error) => {
            tracing::info!(member = %peer, error = telemetry::report(&error), "an unused slot still holds back VACUUM");
        }
    }
}

/// Creates slots on a standby for the peers that may stream from it after a failover.
async fn prepare_for_failover(member: &Member, session: &Session) -> anyhow::Result<()> {
    let own = member.promise.get().incarnation;
    let (members, heard, now) = (member.replicating_members(), member.channel.heard(), clock::now());
    let others = || {
        let peers = heard.values().filter(|peer| now.since(peer.heard_at) < HEARD_WITHIN);
        let peers = peers.map(|peer| (peer.announcement.member.incarnation, peer.announcement.flushed));
        peers.filter(|(peer, _)| *peer != own && members.contains(peer))
    };
    // The existing slots must advance even if no slot is free for another peer.
    let created = ensure_slots(session, &others().map(|(peer, _)| peer).collect()).await;
    let (_, replayed) = received_and_replayed(session).await?;
    for (peer, flushed) in others() {
        // Beyond the replayed position, the peer's WAL may differ from what this server writes as a primary.
        if let Some(flushed) = flushed.min(replayed) {
            advance_slot(session, peer, flushed).await?;
            member.server.facts.update(|facts| {
                facts.peers_flushed.insert(peer, flushed);
            });
        }
    }
    created?;
    Ok(())
}

async fn drop_removed_members(member: &Member, session: &Session, is_standby: bool) -> anyhow::Result<()> {
    let Some(present) = members_to_keep(member) else { return Ok(()) };
    if !is_standby && member.server.facts.get().cleaned_up_for.as_ref() == Some(&present) {
        return Ok(());
    }
    let slots = drop_slots_except(session, &present).await?;
    let roles = if is_standby { Dropped::default() } else { drop_roles_except(session, &present).await? };
    if !slots.dropped.is_empty() || !roles.dropped.is_empty() {
        tracing::info!(slots = ?slots.dropped, roles = ?roles.dropped, "dropped slots and roles of removed members");
    }
    member.server.facts.update(|facts| {
        // `prepared` lists the members whose slot and role exist. A removed member that comes back needs a
        // new slot and role.
        facts.prepared.retain(|peer| present.contains(peer));
        facts.peers_flushed.retain(|peer, _| present.contains(peer));
        if slots.in_use.is_empty() && roles.in_use.is_empty() {
            facts.cleaned_up_for = Some(present);
        }
    });
    Ok(())
}

fn members_to_keep(member: &Member) -> Option<BTreeSet<Incarnation>> {
    let (state, wanted) = (member.record.get(), member.cluster_config.get().settings?);
    let heard = member.channel.heard();
    removed_members::members_to_keep(state.record()?, wanted.members.keys(), &heard, &member.id())
}

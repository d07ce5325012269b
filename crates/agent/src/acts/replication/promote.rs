//! Promotes a sealed standby behind a closed gate (§4 steps 6 and 7).
//!
//! The promotion starts only when all of these hold:
//! - A fresh read of the record still names this member as leader.
//! - The record is stored in the promise.
//! - The gate is closed, and `synchronous_standby_names` is in effect.
//! - Replay has reached the elected position.
//! - PostgreSQL can choose only the timeline in the record (I11).
//!
//! An interrupted promotion is never repeated under the same record, because a server that restarts during a
//! promotion can come up writable on the old timeline (P24).

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ha::{FenceToken, Gate, Incarnation, Instant, Names, Position, Timeline};
use postgres::Session;
use postgres::catalog::roles::member_roles;
use postgres::command::stall::poll_interval;
use postgres::command::waldump::WalReader;
use postgres::failover::promote::{PromoteError, fence_xid};
use postgres::failover::seal::{received_and_replayed, resume_replay};
use postgres::replication::slots::slots;
use postgres::settings::{GateState, ServerSettings};
use session::verdict::Restart;

use super::gate::set_outgoing_gate;
use super::rejecting_standby;
use crate::acts::collations::check_new_image;
use crate::acts::promises::{give_up_damaged_wal, keep_won_record};
use crate::acts::record_checks::{ensure_still_won, known_won_record};
use crate::clock;
use crate::member::Member;
use crate::server::planted_history::{forget_planted_history, plant_history};

/// Timeout for closing the gate, including its statements and the reload.
const GATE_TIMEOUT: Duration = Duration::from_secs(5);
const LAST_RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a promotion may go without progress. A promotion usually takes 30–75 ms. It takes longer with
/// many unlogged tables, or with large WAL segments on a slow disk (P17).
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn promote(
    member: &Member,
    fence: &FenceToken,
    timeline: Timeline,
    names: &Names,
) -> anyhow::Result<()> {
    ensure!(timeline == fence.timeline(), "the record was won for timeline {}", fence.timeline());
    let facts = member.server.facts.get();
    ensure!(facts.upstream.is_none(), "the standby still streams");
    let end = facts.end.context("the end of the WAL is not known")?;
    if member.server.rejects_connections().await {
        return rejecting_standby::promote(member, fence, end, names).await;
    }
    check_new_image(member).await?;
    // The cached record is enough to prepare, because `ensure_still_won` below asks the API server.
    let record = known_won_record(member, fence)?;
    let began = clock::now();
    let session = member.server.session().await?;
    let settings = member.configuration(None, names, GateState::Closed)?;
    let (kept, closed, is_clean) = tokio::join!(
        keep_won_record(member, &record),
        close_gate(member, &session, &settings),
        Box::pin(follows_clean_stop(member, end))
    );
    kept?;
    closed?;
    let closed = clock::now();
    wait_for_replay(member, &session, end).await?;
    give_up_damaged_wal(member).await?;
    // Once recovery has ended, a background worker can commit with the id of a lost transaction.
    let next_xid = fence_xid(&session).await?;
    set_outgoing_gate(member, GateState::Closed).await?;
    plant_history(&member.server, end, timeline).await?;
    // Check this last, because another member may have won while a slow disk delayed the steps above.
    ensure_still_won(member, fence).await?;
    ensure!(
        member.server.facts.get().end == Some(end),
        "the end of the WAL has changed since replication was stopped"
    );
    // Once the main loop sees the closed gate, it points the write Service at this pod. Beside that request, the
    // read above would have to open another connection.
    member.server.probe_now.notify_one();
    let prepared = clock::now();
    let promoting = async {
        postgres::failover::promote::request_promotion(&session).await?;
        let (promoted, provisioned, prepared_members) = tokio::join!(
            postgres::failover::promote::wait_until_promoted(
                &session,
                timeline,
                member.sample_server_work("promoting", STALL_TIMEOUT)
            ),
            crate::bootstrap::provision::is_provisioned(member, &session),
            find_prepared_members(&session, &settings.hba.members),
        );
        Ok((promoted?, provisioned.unwrap_or_default(), prepared_members.unwrap_or_default()))
    };
    let (promoted, provisioned, prepared_members) = match Box::pin(promoting).await {
        // PostgreSQL has not begun to promote.
        Err(error @ (PromoteError::NotInRecovery | PromoteError::Refused)) => return Err(error.into()),
        // The server may already be a primary, or become one in a moment, on an unverified timeline.
        Err(error) => {
            member.server.postmaster.kill_all().await?;
            return Err(error.into());
        }
        Ok(done) => done,
    };
    let out_of_recovery = clock::now();
    let names = names.clone();
    member.server.facts.update(|facts| {
        facts.first_record = Some(promoted.first_record);
        facts.fence_xid = Some(promoted.fence_xid);
        facts.began_cleanly_in = is_clean.then(|| fence.epoch());
        facts.restart = Some(Restart { epoch: fence.epoch().0, next_xid });
        facts.names = names;
        facts.provisioned = provisioned;
        facts.prepared = prepared_members;
        facts.end = None;
    });
    // Probe PostgreSQL now, so that the standbys learn of the new timeline and can follow.
    member.server.probe_now.notify_one();
    forget_planted_history(&member.server, timeline).await?;
    let millis = |to: Instant, from: Instant| u64::try_from(to.since(from).as_millis()).unwrap_or(u64::MAX);
    tracing::info!(
        %timeline,
        first_record = %promoted.first_record,
        gate_millis = millis(closed, began),
        plant_and_read_millis = millis(prepared, closed),
        promote_millis = millis(out_of_recovery, prepared),
        after_millis = millis(clock::now(), out_of_recovery),
        "promoted"
    );
    Ok(())
}

/// PostgreSQL takes a damaged record for the end of WAL, and would begin the new timeline there without an error.
async fn wait_for_replay(member: &Member, session: &Session, end: Position) -> anyhow::Result<()> {
    let (began, mut from) = (clock::now(), None);
    loop {
        let replayed = received_and_replayed(session).await?.1.context("the server is not in recovery")?;
        if replayed >= end.lsn {
            return Ok(());
        }
        ensure!(!member.server.faults.wal.is_suspect(), "the WAL at {replayed} cannot be read");
        let from = *from.get_or_insert(replayed.0);
        member.act_progress.note("replaying", replayed.0.saturating_sub(from), Some(end.lsn.0 - from));
        let stood = clock::now().since(member.act_progress.advanced_at().unwrap_or(began));
        ensure!(stood < STALL_TIMEOUT, "replay stands at {replayed}, before the end of the WAL at {end}");
        resume_replay(session).await?;
        tokio::time::sleep(poll_interval(clock::now().since(began), Duration::from_millis(2))).await;
    }
}

/// Closes the gate and sets `synchronous_standby_names` with one reload, before any client can commit. The
/// setting changes from one non-empty value to another, so commits always wait for standbys (I7).
async fn close_gate(member: &Member, session: &Session, settings: &ServerSettings) -> anyhow::Result<()> {
    let already_closed = member.server.facts.get().closed_by_this_agent;
    member.server.facts.update(|facts| facts.names = Names::Unknown);
    settings.write_protocol(&member.server.layout).await?;
    if already_closed {
        // No client has connected since the gate was closed, so no session needs to be terminated.
        postgres::failover::gate::keep_closed(&member.server.layout, session, settings, GATE_TIMEOUT).await?;
    } else {
        postgres::failover::gate::close(&member.server.layout, session, settings, GATE_TIMEOUT).await?;
        member.server.facts.update(|facts| facts.gate = Gate::Closed);
    }
    Ok(())
}

/// Returns the members that can stream without further preparation. Such a member has a slot and a
/// replication role on this standby, and is in `admitted`, the members that `pg_hba.conf` admits.
async fn find_prepared_members(
    session: &Session,
    admitted: &BTreeSet<Incarnation>,
) -> anyhow::Result<BTreeSet<Incarnation>> {
    let (slots, roles) = tokio::join!(slots(session), member_roles(session));
    let (slots, roles): (BTreeSet<Incarnation>, _) =
        (slots?.iter().filter(|slot| !slot.is_lost()).map(|slot| slot.member).collect(), roles?);
    Ok(admitted.iter().filter(|member| slots.contains(member) && roles.contains(member)).copied().collect())
}

/// Whether this member has the former primary's shutdown checkpoint, and so all its commits. Only proxies ask.
async fn follows_clean_stop(member: &Member, end: Position) -> bool {
    if !member.settings().is_ok_and(|settings| settings.proxy.is_some()) {
        return false;
    }
    let server = &member.server;
    let read = async {
        let reader = WalReader::new(&server.binaries()?, &server.layout.data(), server.segment_size().await?);
        anyhow::Ok(reader.ends_with_shutdown(end, LAST_RECORD_TIMEOUT).await?)
    };
    read.await.unwrap_or_else(|error| {
        tracing::debug!(error = format!("{error:#}"), "proxies will take this promotion for a failover");
        false
    })
}

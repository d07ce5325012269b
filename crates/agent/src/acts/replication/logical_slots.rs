//! Keeps users' logical slots through a failover (S9). This file has the steps that other acts take for them.
//!
//! The rules apply with `spec.logicalReplication`. They go on after it was switched off for as long as this
//! member has a logical slot, because PostgreSQL would not start at a lower `wal_level`.

pub(crate) mod monitor;
mod walsenders;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ha::{Gate, Logical, Names, Postgres, Record};
use postgres::Session;
use postgres::replication::logical_slots::files::{needs_level_logical, remove_logical_slots};
use postgres::replication::logical_slots::lost::{block_lost_slots, store_names};
use postgres::replication::logical_slots::{SlotSurvey, consumers, survey};
use postgres::settings::reload::reload;

use crate::clock;
use crate::member::Member;
use crate::member::logical_slots::{can_fail_over, is_enabled, rules_apply, wanted_mode};
use crate::server::server_facts::LogicalMode;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// Copies that are not updated for this long are not ready. PostgreSQL restarts a failed worker after 10 seconds.
const COPIES_STALE_AFTER: Duration = Duration::from_secs(20);

async fn check_whether_rules_apply(member: &Member) -> anyhow::Result<()> {
    let apply = is_enabled(member) || needs_level_logical(&member.server.layout).await?;
    member.memory.logical_slots.applied.store(apply, Ordering::Release);
    Ok(())
}

/// Lets the configuration have the wanted mode from now on.
pub(crate) fn adopt_wanted_mode(member: &Member) -> LogicalMode {
    let mode = wanted_mode(member);
    member.server.facts.update(|facts| {
        facts.logical_mode = Some(mode);
        if mode == LogicalMode::Off {
            (facts.lists_halt, facts.is_halt_verified) = (true, false);
        }
    });
    mode
}

/// Call this before the configuration for a start is written.
pub(crate) async fn prepare_start(member: &Member) -> anyhow::Result<()> {
    check_whether_rules_apply(member).await?;
    if (member.config.is_passive() || member.is_standby_site()) && rules_apply(member) {
        // The volume may have slots from an earlier role.
        remove_logical_slots(&member.server.layout).await?;
        check_whether_rules_apply(member).await?;
    }
    let mode = adopt_wanted_mode(member);
    member.server.facts.update(|facts| facts.is_halt_verified = mode != LogicalMode::Off);
    Ok(())
}

/// The protocol's view of the slots.
pub(crate) fn observe(member: &Member, postgres: &Postgres) -> Option<Logical> {
    if !rules_apply(member) {
        return None;
    }
    let facts = member.server.facts.get();
    let of_primary = facts.logical_slots.as_ref().filter(|_| matches!(postgres, Postgres::Primary(_)));
    let is_fresh = facts.slots_uncopied_since.is_none_or(|at| clock::now().since(at) < COPIES_STALE_AFTER);
    let of_standby =
        facts.logical_slots.iter().filter(|_| is_fresh && matches!(postgres, Postgres::Standby(_)));
    Some(Logical {
        can_fail_over: can_fail_over(member),
        is_halted: facts.is_halt_verified.then_some(facts.lists_halt),
        valid_slots: of_primary.map(|slots| slots.valid().map(|slot| slot.name.clone()).collect()),
        ready_slots: of_standby.flat_map(|slots| slots.ready()).map(|slot| slot.name.clone()).collect(),
    })
}

/// Halts or resumes a primary's decoding. Consumers stay connected.
pub(crate) async fn halt_decoding(member: &Member, halt: bool) -> anyhow::Result<()> {
    let facts = member.server.facts.get();
    if facts.names == Names::Unknown || adopt_wanted_mode(member) == LogicalMode::Off {
        return Ok(());
    }
    let session = member.server.session().await?;
    member.server.facts.update(|facts| (facts.lists_halt, facts.is_halt_verified) = (halt, false));
    member
        .configuration(None, &facts.names, facts.gate_state())?
        .write_protocol(&member.server.layout)
        .await?;
    reload(&member.server.layout, &session, SQL_TIMEOUT).await?;
    member.server.facts.update(|facts| facts.is_halt_verified = true);
    tracing::info!(halt, "set whether logical decoding is halted");
    Ok(())
}

/// Blocks the lost slots before a consumer can make them anew. Unless one is lost, this takes one round trip.
pub(crate) async fn prepare_opening(member: &Member, record: &Record) -> anyhow::Result<()> {
    if !rules_apply(member) {
        return Ok(());
    }
    let _surveying = member.memory.logical_slots.surveying.lock().await;
    let (session, binaries) = (member.server.session().await?, member.server.binaries()?);
    let mut found = survey(&session, &binaries).await?;
    if block_lost_slots(&session, &found, record.last_break()).await? {
        found = survey(&session, &binaries).await?;
    }
    if !found.stored.lost.is_empty() {
        tracing::warn!(slots = ?found.stored.lost, "logical slots are lost");
    }
    member.server.facts.update(|facts| facts.logical_slots = Some(Arc::new(found.inventory)));
    Ok(())
}

/// Stores the names once more, so that the next leader knows of a slot that was just made or dropped.
pub(crate) async fn prepare_stop(member: &Member, session: &Session) {
    if rules_apply(member)
        && let Err(error) = survey_and_store(member, session).await
    {
        tracing::info!(error = format!("{error:#}"), "the names of slots were not stored before the stop");
    }
}

/// The walsenders that a stop ends at once, because it would otherwise wait for their consumers.
pub(crate) async fn consumer_pids(member: &Member, session: &Session) -> anyhow::Result<Vec<i32>> {
    if !rules_apply(member) {
        return Ok(Vec::new());
    }
    let senders = consumers::senders(session).await?;
    Ok(senders.iter().filter(|sender| sender.is_logical).map(|sender| sender.pid).collect())
}

/// Updates the facts about the slots. A leader with an open gate also stores their names.
async fn survey_and_store(member: &Member, session: &Session) -> anyhow::Result<SlotSurvey> {
    let _surveying = member.memory.logical_slots.surveying.lock().await;
    let (before, binaries) = (member.server.facts.get(), member.server.binaries()?);
    let found = survey(session, &binaries).await?;
    let mut serves = false;
    member.server.facts.update(|facts| {
        if facts.run == before.run {
            serves = !found.is_standby && (before.gate, facts.gate) == (Gate::Open, Gate::Open);
            if found.is_standby {
                // A slot of its own would make the worker fail, and PostgreSQL retries only after 10 seconds.
                facts.may_sync_slots = found.is_level_logical && found.unsynced.is_empty();
            }
            facts.logical_slots = Some(Arc::new(found.inventory.clone()));
        }
    });
    if serves && let Some(record) = member.protocol.last_known_record() {
        store_names(session, &found, record.last_break()).await?;
    }
    Ok(found)
}

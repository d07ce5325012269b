//! Polls the running server's logical slots, and helps PostgreSQL to copy them to the standbys.
//!
//! A slot survives a failover only if the new primary has a *ready* copy: one that is synced and valid. The agent's
//! measures for that are called the *rules* (`rules_apply`). They apply with `spec.logicalReplication`, and after
//! it was switched off for as long as this member has a logical slot.
//!
//! This is no upkeep task, because it must go on during a long one, such as the creation of a database.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ha::{Gate, Instant};
use postgres::Session;
use postgres::replication::logical_slots::sync::{
    drop_on_standby, is_worker_copying, log_snapshot, make_failover_slot, wake_worker,
};
use postgres::replication::logical_slots::{SlotInventory, SlotSurvey};

use super::{check_whether_rules_apply, survey_and_store, walsenders};
use crate::clock;
use crate::member::Member;
use crate::member::logical_slots::{is_enabled, rules_apply};

const INTERVAL: Duration = Duration::from_millis(500);
const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// A [`Reminder`] pauses for the time that it has waited so far, divided by this.
const REMINDER_PAUSE_DIVISOR: u32 = 4;
const MAX_REMINDER_PAUSE: Duration = Duration::from_secs(10);
/// A shorter failure is not logged, because it usually means that the server is stopping.
const FIRST_WARNING_AFTER: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn start(member: &Arc<Member>) -> anyhow::Result<()> {
    // PostgreSQL may have kept running while the agent restarted.
    if let Err(error) = check_whether_rules_apply(member).await {
        // The agent must run, to report a damaged volume. Each start of PostgreSQL checks again.
        tracing::warn!(error = format!("{error:#}"), "it is unknown whether the volume has logical slots");
    }
    if member.server.postmaster.current_state().pid().is_some() {
        // This caches the server's version, from which the first decision learns whether slots can fail over.
        member.server.binaries()?;
    }
    tokio::spawn(run(Arc::clone(member)));
    Ok(())
}

async fn run(member: Arc<Member>) {
    let mut session = None;
    let mut reminder = Reminder::default();
    let mut warn_at = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !rules_apply(&member) {
            session = None;
            member.server.facts.update(|facts| facts.logical_slots = None);
            continue;
        }
        let Err(error) = Box::pin(maintain_slots(&member, &mut session, &mut reminder)).await else {
            warn_at = None;
            continue;
        };
        let now = clock::now();
        if now >= *warn_at.get_or_insert(now.after(FIRST_WARNING_AFTER)) {
            tracing::warn!(error = format!("{error:#}"), "the logical slots cannot be maintained");
            warn_at = Some(now.after(WARNING_INTERVAL));
        }
    }
}

/// One round of the poll. `kept_session` spares the next round a login.
async fn maintain_slots(
    member: &Member,
    kept_session: &mut Option<Session>,
    reminder: &mut Reminder,
) -> anyhow::Result<()> {
    let facts = member.server.facts.get();
    let accepts_connections = facts.primary_started.or(facts.standby_started).is_some();
    if !accepts_connections || facts.stopping || member.server.postmaster.current_state().pid().is_none() {
        return Ok(());
    }
    let session = match kept_session.take().filter(Session::is_reusable) {
        Some(session) => session,
        None => Session::open(&member.server.layout, SQL_TIMEOUT).await?,
    };
    let session = &*kept_session.insert(session);
    if facts.primary_started.is_some() {
        walsenders::end_harmful(member, session).await?;
    }
    let found = survey_and_store(member, session).await?;
    // The leader has just stored the slots' names, from which a later leader learns which slots it has lost.
    // So the rules may end only after a survey without slots, or a dropped slot would count as lost.
    if is_enabled(member) || found.inventory.slots.is_empty() {
        check_whether_rules_apply(member).await?;
    }
    if found.is_standby {
        maintain_standby_copies(member, session, &found, reminder).await
    } else if facts.gate == Gate::Open && found.inventory.can_fail_over {
        hasten_standby_copies(member, session, &found.inventory, reminder).await?;
        enable_failover(member, session, &found.inventory).await
    } else {
        Ok(())
    }
}

/// On the leader, logs the running transactions while a member that could be elected lacks a ready copy. A new copy
/// gets ready only once the slot's consumer has passed such a WAL record.
async fn hasten_standby_copies(
    member: &Member,
    session: &Session,
    inventory: &SlotInventory,
    reminder: &mut Reminder,
) -> anyhow::Result<()> {
    let (heard, settings) = (member.channel.heard(), member.settings()?);
    let lacks_copy = |slot: &String| {
        let mut electable =
            heard.iter().filter(|(name, _)| settings.member(&name.0).is_some_and(|it| it.electable));
        electable.any(|(_, peer)| !peer.announcement.ready_slots.contains(slot))
    };
    let uncopied = inventory.valid().map(|slot| slot.name.clone()).filter(lacks_copy).collect();
    if reminder.is_due(uncopied, clock::now()) {
        log_snapshot(session).await?;
    }
    Ok(())
}

/// On the leader, sets `failover` on every slot, because standbys copy no others. One slot's error does not hold
/// up the rest.
async fn enable_failover(
    member: &Member,
    session: &Session,
    inventory: &SlotInventory,
) -> anyhow::Result<()> {
    let mut outcome = Ok(());
    for slot in inventory.valid().filter(|slot| !slot.is_failover) {
        match make_failover_slot(&member.server.layout, session, &slot.name, SQL_TIMEOUT).await {
            Ok(()) => tracing::info!(
                slot = slot.name,
                "made a logical slot a failover slot, which disconnects its consumer; enable a subscription with disable_on_error again"
            ),
            Err(error) => outcome = Err(anyhow::Error::new(error).context(format!("slot {}", slot.name))),
        }
    }
    outcome
}

/// On a standby, removes what hinders PostgreSQL's slot sync worker, notes whether it works, and wakes it.
async fn maintain_standby_copies(
    member: &Member,
    session: &Session,
    found: &SlotSurvey,
    reminder: &mut Reminder,
) -> anyhow::Result<()> {
    // A slot that was made on this server would make the worker fail. But a former leader keeps its slots while
    // it may lead again, which is until its successor has committed its epoch. A passive member never leads.
    if member.config.is_passive() || follows_committed_leader(member) {
        for slot in &found.unsynced {
            tracing::info!(slot, "dropping a slot that is no copy of the leader's");
            drop_on_standby(session, slot).await?;
        }
    }
    let ready: BTreeSet<String> = found.inventory.ready().map(|slot| slot.name.clone()).collect();
    // The worker exits at the first slot that it cannot copy, and the copies then go stale although they look
    // ready. That counts only while this standby streams, because no worker can copy without a primary.
    let is_failing = !ready.is_empty() && !is_worker_copying(session).await?;
    member.server.facts.update(|facts| {
        let since = facts.slots_uncopied_since.unwrap_or_else(clock::now);
        facts.slots_uncopied_since = (is_failing && facts.is_streaming).then_some(since);
    });
    // The worker sleeps for up to 30 seconds, so wake it if the leader has made or dropped a slot.
    let missing_or_dropped = &ready ^ &found.stored.slots;
    if reminder.is_due(missing_or_dropped, clock::now()) {
        wake_worker(session).await?;
    }
    Ok(())
}

fn follows_committed_leader(member: &Member) -> bool {
    let (state, facts) = (member.record.get(), member.server.facts.get());
    state
        .record()
        .zip(facts.upstream)
        .is_some_and(|(record, upstream)| facts.is_streaming && ha::drops_own_slots(record, &upstream))
}

/// Says when to prod PostgreSQL again about slots whose copies are awaited: often at first, and then more rarely.
#[derive(Default)]
struct Reminder {
    slots: BTreeSet<String>,
    /// When `slots` last changed.
    since: Instant,
    due: Instant,
}

impl Reminder {
    /// `slots` are those that are awaited now. A true answer starts the next pause.
    fn is_due(&mut self, slots: BTreeSet<String>, now: Instant) -> bool {
        if slots != self.slots {
            *self = Self { slots, since: now, due: now };
        }
        let is_due = !self.slots.is_empty() && now >= self.due;
        if is_due {
            self.due = now.after((now.since(self.since) / REMINDER_PAUSE_DIVISOR).min(MAX_REMINDER_PAUSE));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reminders_slow_down_until_another_slot_is_missing() {
        let mut reminder = Reminder::default();
        let mut is_due = |slots: &str, second| {
            let now = Instant::default().after(Duration::from_secs(second));
            reminder.is_due(slots.split_whitespace().map(str::to_owned).collect(), now)
        };
        assert_eq!([0, 1, 100, 109, 110].map(|second| is_due("a", second)), [true, true, true, false, true]);
        assert!(is_due("a b", 111) && !is_due("", 200));
    }
}

//! Looks after the logical slots of the running server.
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

use super::{check_whether_rules_apply, rules_apply, survey_and_store, walsenders};
use crate::acts::context::Context;
use crate::clock;

const INTERVAL: Duration = Duration::from_millis(500);
const SQL_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REMINDER_PAUSE: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn start(context: &Arc<Context>) -> anyhow::Result<()> {
    // PostgreSQL may have kept running while the agent restarted.
    if let Err(error) = check_whether_rules_apply(context).await {
        // The agent must run, to report a damaged volume. Each start of PostgreSQL checks again.
        tracing::warn!(error = format!("{error:#}"), "it is unknown whether the volume has logical slots");
    }
    if context.server.postmaster.current_state().pid().is_some() {
        // The first decision needs to know the server's version.
        context.server.binaries()?;
    }
    tokio::spawn(run(Arc::clone(context)));
    Ok(())
}

async fn run(context: Arc<Context>) {
    let (mut session, mut reminder, mut warn_at) = (None, Reminder::default(), None);
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !rules_apply(&context) {
            session = None;
            context.server.facts.update(|facts| facts.logical_slots = None);
            continue;
        }
        let Err(error) = Box::pin(look(&context, &mut session, &mut reminder)).await else {
            warn_at = None;
            continue;
        };
        // A single failure usually means that the server is stopping.
        let now = clock::now();
        if now >= *warn_at.get_or_insert(now.after(SQL_TIMEOUT)) {
            tracing::warn!(error = format!("{error:#}"), "the logical slots cannot be maintained");
            warn_at = Some(now.after(WARNING_INTERVAL));
        }
    }
}

async fn look(context: &Context, kept: &mut Option<Session>, reminder: &mut Reminder) -> anyhow::Result<()> {
    let facts = context.server.facts.get();
    let has_answered = facts.primary_started.or(facts.standby_started).is_some();
    if !has_answered || facts.stopping || context.server.postmaster.current_state().pid().is_none() {
        return Ok(());
    }
    let session = match kept.take().filter(Session::is_reusable) {
        Some(session) => session,
        None => Session::open(&context.server.layout, SQL_TIMEOUT).await?,
    };
    let session = &*kept.insert(session);
    if facts.primary_started.is_some() {
        walsenders::end_harmful(context, session).await?;
    }
    let found = survey_and_store(context, session).await?;
    // The rules may end only after the names were stored without the last slot.
    if super::is_enabled(context) || found.inventory.slots.is_empty() {
        check_whether_rules_apply(context).await?;
    }
    if found.is_standby {
        keep_copies(context, session, &found, reminder).await
    } else if facts.gate == Gate::Open && found.inventory.can_fail_over {
        offer_slots(context, session, &found.inventory, reminder).await
    } else {
        Ok(())
    }
}

async fn offer_slots(
    context: &Context,
    session: &Session,
    inventory: &SlotInventory,
    reminder: &mut Reminder,
) -> anyhow::Result<()> {
    let (heard, settings) = (context.channel.heard(), context.settings()?);
    let is_lacked = |slot: &String| {
        let mut electable =
            heard.iter().filter(|(name, _)| settings.member(&name.0).is_some_and(|it| it.electable));
        electable.any(|(_, peer)| !peer.announcement.ready_slots.contains(slot))
    };
    if reminder
        .is_due(inventory.valid().map(|slot| slot.name.clone()).filter(is_lacked).collect(), clock::now())
    {
        log_snapshot(session).await?;
    }
    let mut outcome = Ok(());
    for slot in inventory.valid().filter(|slot| !slot.is_failover) {
        match make_failover_slot(&context.server.layout, session, &slot.name, SQL_TIMEOUT).await {
            Ok(()) => tracing::info!(
                slot = slot.name,
                "made a logical slot a failover slot, which disconnects its consumer; enable a subscription with disable_on_error again"
            ),
            Err(error) => outcome = Err(anyhow::Error::new(error).context(format!("slot {}", slot.name))),
        }
    }
    outcome
}

async fn keep_copies(
    context: &Context,
    session: &Session,
    found: &SlotSurvey,
    reminder: &mut Reminder,
) -> anyhow::Result<()> {
    if context.config.is_passive() || follows_committed_leader(context) {
        for slot in &found.unsynced {
            tracing::info!(slot, "dropping a slot that is no copy of the leader's");
            drop_on_standby(session, slot).await?;
        }
    }
    let ready: BTreeSet<String> = found.inventory.ready().map(|slot| slot.name.clone()).collect();
    let is_failing = !ready.is_empty() && !is_worker_copying(session).await?;
    context.server.facts.update(|facts| {
        let since = facts.slots_uncopied_since.unwrap_or_else(clock::now);
        facts.slots_uncopied_since = (is_failing && facts.is_streaming).then_some(since);
    });
    if reminder.is_due(&ready ^ &found.stored.slots, clock::now()) {
        wake_worker(session).await?;
    }
    Ok(())
}

fn follows_committed_leader(context: &Context) -> bool {
    let (state, facts) = (context.record.get(), context.server.facts.get());
    state
        .record()
        .zip(facts.upstream)
        .is_some_and(|(record, upstream)| facts.is_streaming && ha::drops_own_slots(record, &upstream))
}

/// Paces a step that helps standbys to get slots: often while the slots are new, and then more rarely.
#[derive(Default)]
struct Reminder {
    slots: BTreeSet<String>,
    since: Instant,
    due: Instant,
}

impl Reminder {
    fn is_due(&mut self, slots: BTreeSet<String>, now: Instant) -> bool {
        if slots != self.slots {
            *self = Self { slots, since: now, due: now };
        }
        let is_due = !self.slots.is_empty() && now >= self.due;
        if is_due {
            self.due = now.after((now.since(self.since) / 4).min(MAX_REMINDER_PAUSE));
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

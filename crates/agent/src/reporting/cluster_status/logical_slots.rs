//! Describes the leader's logical slots for the status, the metrics and Events.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::{LogicalSlotStatus, SlotLoss};
use ha::{Instant, Postgres, View};
use postgres::replication::logical_slots::{LogicalSlot, SlotInventory};

use crate::peers::peer_presence::is_present;

const ACTIVITY_INTERVAL: Duration = Duration::from_secs(10);
const BYTES_INTERVAL: Duration = Duration::from_secs(60);

/// Returns `None` unless this member is a primary. Slots that need attention come first, because the status has
/// limited room.
pub(crate) fn describe(
    inventory: &SlotInventory,
    view: &View,
    now: Instant,
) -> Option<Vec<LogicalSlotStatus>> {
    if !matches!(view.postgres, Postgres::Primary(_)) {
        return None;
    }
    let existing = |slot: &LogicalSlot| {
        let ready = view.peers.iter().filter(|(_, peer)| {
            !slot.is_invalidated
                && is_present(peer, now)
                && peer.announcement.ready_slots.contains(&slot.name)
        });
        LogicalSlotStatus {
            name: slot.name.clone(),
            // Escaped bytes can make a name longer than the schema allows.
            database: Some(slot.database.chars().take(LogicalSlotStatus::MAX_DATABASE_CHARS).collect()),
            active: slot.holder.is_some(),
            retained_bytes: slot.retained_bytes.and_then(|bytes| i64::try_from(bytes).ok()),
            near_limit: slot
                .retained_bytes
                .zip(inventory.keep_limit)
                .is_some_and(|(kept, limit)| kept >= limit / 2),
            ready_members: ready.map(|(name, _)| name.0.clone()).collect(),
            ends_with_leader: !inventory.can_fail_over,
            lost: slot.is_invalidated.then_some(SlotLoss::Invalidated),
        }
    };
    let gone = |name: &String, loss| LogicalSlotStatus {
        name: name.clone(),
        lost: Some(loss),
        ..LogicalSlotStatus::default()
    };
    let mut slots: Vec<_> = inventory.unblocked.iter().map(|name| gone(name, SlotLoss::Unblocked)).collect();
    slots.extend(inventory.blockers.iter().map(|name| gone(name, SlotLoss::Blocked)));
    slots.extend(inventory.slots.iter().map(existing));
    slots.sort_by_key(|slot| (slot.lost.is_none(), !slot.near_limit, slot.ready_members.len()));
    slots.truncate(LogicalSlotStatus::MOST);
    Some(slots)
}

/// What was last reported. Each write of the status causes a reconciliation, so values that change all the time
/// are refreshed only now and then.
#[derive(Default)]
pub(crate) struct ReportedSlots {
    slots: Arc<[LogicalSlotStatus]>,
    refreshed_at: Instant,
}

impl ReportedSlots {
    /// The slots whose loss [`Self::update`] has not seen yet.
    pub(crate) fn new_losses<'a>(&self, slots: &'a [LogicalSlotStatus]) -> Vec<&'a LogicalSlotStatus> {
        let known: BTreeSet<_> =
            self.slots.iter().filter(|it| it.lost.is_some()).map(|it| &it.name).collect();
        slots.iter().filter(|it| it.lost.is_some() && !known.contains(&it.name)).collect()
    }

    /// Returns the slots for the status.
    pub(crate) fn update(&mut self, slots: Vec<LogicalSlotStatus>, now: Instant) -> Arc<[LogicalSlotStatus]> {
        let age = now.since(self.refreshed_at);
        let is_due = |(old, new): (&LogicalSlotStatus, &LogicalSlotStatus)| {
            let active = if age < ACTIVITY_INTERVAL { old.active } else { new.active };
            let retained_bytes = if age < BYTES_INTERVAL { old.retained_bytes } else { new.retained_bytes };
            *old != LogicalSlotStatus { active, retained_bytes, ..new.clone() }
        };
        if self.slots.len() != slots.len() || self.slots.iter().zip(&slots).any(is_due) {
            *self = Self { slots: slots.into(), refreshed_at: now };
        }
        Arc::clone(&self.slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{peer, primary, record, seconds, view};

    fn feed(retained_bytes: Option<u64>, now: Instant) -> Vec<LogicalSlotStatus> {
        let is_invalidated = retained_bytes.is_none();
        let slot =
            LogicalSlot { name: "feed".into(), retained_bytes, is_invalidated, ..LogicalSlot::default() };
        let inventory =
            SlotInventory { slots: vec![slot], keep_limit: Some(100), ..SlotInventory::default() };
        let mut view = view(record(0, 1), primary(ha::Gate::Open));
        view.peers = [peer(1, |it| it.ready_slots = ["feed".to_owned()].into()), peer(2, |_| ())].into();
        describe(&inventory, &view, now).unwrap()
    }

    #[test]
    fn only_a_standby_that_is_heard_has_a_ready_slot() {
        assert_eq!(feed(Some(1), seconds(0))[0].ready_members, ["pg-1"]);
        assert!(feed(Some(1), seconds(60))[0].ready_members.is_empty());
    }

    #[test]
    fn retained_bytes_wait_for_a_minute_and_the_limit_does_not() {
        let mut reported = ReportedSlots::default();
        for (second, bytes, shown) in [(0, 1, 1), (59, 49, 1), (60, 49, 49), (61, 50, 50)] {
            let slots = reported.update(feed(Some(bytes), seconds(0)), seconds(second));
            assert_eq!((slots[0].retained_bytes, slots[0].near_limit), (Some(shown), bytes == 50));
        }
    }

    #[test]
    fn each_loss_is_reported_once() {
        let mut reported = ReportedSlots::default();
        for (bytes, events) in [(Some(1), 0), (None, 1), (None, 0), (Some(1), 0), (None, 1)] {
            let slots = feed(bytes, seconds(0));
            assert_eq!(reported.new_losses(&slots).len(), events);
            reported.update(slots, seconds(0));
        }
    }
}

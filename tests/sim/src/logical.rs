//! Worlds with logical replication: a consumer reads a slot (S9), and a subscription applies a publisher's
//! rows (S10). They have a random generator of their own, so other worlds stay as they are.

mod consumer;
mod publisher;
pub mod slots;

use ha::{Epoch, WhenShort};

use crate::dice::{Dice, SECOND};
use crate::event::Event;
use crate::member::{Member, PrimaryState};
use crate::wal::Wal;
use crate::world::World;
use consumer::Consumer;
use publisher::Publisher;

#[derive(Debug)]
pub struct Outside {
    dice: Dice,
    consumer: Consumer,
    publisher: Publisher,
    pub counts: LogicalCounts,
}

/// How often a run has reached the paths that matter.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogicalCounts {
    /// The consumer went on with its slot on another timeline.
    pub slots_failed_over: u64,
    /// The consumer failed at a blocker.
    pub slots_blocked: u64,
    pub rows_confirmed: u64,
}

/// A WAL record and its position. Two logs that share it also share everything before it.
#[derive(Debug, Clone, Copy, Default)]
struct Mark {
    at: usize,
    id: u64,
}

impl Mark {
    fn of(wal: &Wal, at: usize) -> Option<Self> {
        Some(Self { at, id: wal.at(at)?.id })
    }

    fn is_in(self, wal: &Wal) -> bool {
        wal.at(self.at).is_some_and(|record| record.id == self.id)
    }
}

impl World {
    pub(crate) fn start_logical_replication(&mut self) {
        let mut dice = Dice::new(self.seed ^ 0x0106_1CA1);
        // Only under `block` does a member stay listed for long while it cannot stream.
        if self.pools.is_none() && dice.permille(if self.members.len() == 2 { 600 } else { 200 }) {
            self.settings.when_short = WhenShort::Block;
            for member in &mut self.members {
                member.settings.when_short = WhenShort::Block;
            }
        }
        let (consumer, publisher, counts) = Default::default();
        self.outside = Some(Outside { dice, consumer, publisher, counts });
        self.later(SECOND, Event::LogicalTurn);
    }

    pub(crate) fn run_logical_turn(&mut self) {
        let Some(mut outside) = self.outside.take() else { return };
        let Outside { dice, consumer, publisher, counts } = &mut outside;
        self.later(dice.millis(10, 150), Event::LogicalTurn);
        for m in 0..self.members.len() {
            self.advance_member_slots(m);
            if dice.permille(150) {
                self.sync_slot(m);
            }
        }
        if !self.calm && dice.permille(if self.sparse { 100 } else { 5 }) {
            self.invalidate_idle_member_slots();
        }
        consumer.take_turn(self, dice, counts);
        publisher.take_turn(self, counts);
        self.outside = Some(outside);
    }

    /// What keeps logical replication from working in a cluster that has recovered (L1).
    pub(crate) fn logical_stall(&self) -> Option<String> {
        let Outside { consumer, publisher, .. } = self.outside.as_ref()?;
        // A listed member whose rewind has failed may be waiting for a human.
        if self.members.iter().any(|member| !member.zombie && member.promise.rewinding) {
            return None;
        }
        let times = [("consumer", consumer.advanced_at), ("publisher", publisher.confirmed_at)];
        if let Some((who, _)) = times.iter().find(|(_, at)| at + 5 * SECOND < self.now) {
            return Some(format!("L1: the {who} stands still"));
        }
        let lacks = |member: &Member| member.data.as_ref().is_some_and(|data| data.slot.is_none());
        let (m, _) = self.active_members().find(|(_, member)| !member.zombie && lacks(member))?;
        Some(format!("L1: pg-{m} has no copy of the logical slot"))
    }

    /// The primaries of `epoch` or later that can talk to the outside now, whether or not they still lead.
    fn running_primaries(&self, epoch: Epoch) -> impl Iterator<Item = (usize, &PrimaryState)> {
        let running = self.members.iter().enumerate().filter(|(_, member)| member.pg_frozen <= self.now);
        running
            .filter_map(|(m, member)| Some((m, member.primary()?)))
            .filter(move |(_, primary)| primary.epoch >= epoch && !primary.stopping)
    }
}

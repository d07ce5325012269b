//! A consumer that trusts its slot: if the slot is missing, it makes a new one and goes on from there (S9).

use ha::{Epoch, Gate, Names};

use super::slots::{Slot, SlotKind};
use super::{LogicalCounts, Mark};
use crate::dice::{Dice, MS};
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// The WAL record that stores the slot's name. Its id serves as the name.
    pub(super) stored_name: Option<Mark>,
    pub(super) advanced_at: u64,
    received: Mark,
    /// The epoch and timeline of the last server. The route never leads back to an older epoch (S5).
    epoch: Epoch,
    timeline: u32,
    walsender: Option<Walsender>,
}

#[derive(Debug)]
struct Walsender {
    pg: u64,
    /// The names whose slots this process waits for.
    list: Names,
    /// When it will notice that the names have changed.
    reloads_at: Option<u64>,
}

impl Consumer {
    pub(super) fn take_turn(&mut self, world: &mut World, dice: &mut Dice, counts: &mut LogicalCounts) {
        let kept = self.walsender.take().filter(|_| !dice.permille(10));
        self.walsender = match kept {
            Some(walsender) => self.receive(world, dice, walsender),
            None => self.connect(world, dice, counts),
        };
    }

    fn connect(
        &mut self,
        world: &mut World,
        dice: &mut Dice,
        counts: &mut LogicalCounts,
    ) -> Option<Walsender> {
        let open: Vec<_> =
            world.running_primaries(self.epoch).filter(|(_, it)| it.gate == Gate::Open).collect();
        let &(m, primary) = open.get(dice.index(open.len()))?;
        let (list, is_promoted) = (primary.names.clone(), primary.timeline != self.timeline);
        (self.epoch, self.timeline) = (primary.epoch, primary.timeline);
        let data = world.data(m)?;
        match data.slot.filter(|slot| self.stored_name.is_some_and(|name| name.id == slot.name)) {
            Some(Slot { kind: SlotKind::Blocker, .. }) => {
                counts.slots_blocked += 1;
                self.copy_tables(world, m)?;
            }
            Some(slot) => {
                counts.slots_failed_over += u64::from(is_promoted);
                if slot.confirmed > self.received.at || !self.received.is_in(&data.wal) {
                    world.report_violation(format!("S9: pg-{m} does not go on where the consumer is"));
                }
            }
            None => {
                // Nothing is promised for a slot whose name has not reached this server.
                if self.stored_name.is_some_and(|name| name.is_in(&data.wal)) {
                    world.report_violation(format!(
                        "S9: the consumer makes its slot anew on pg-{m}, and skips"
                    ));
                }
                self.copy_tables(world, m)?;
            }
        }
        Some(Walsender { pg: world.members.get(m)?.pg_life()?, list, reloads_at: None })
    }

    /// The user starts over, with a new slot and what clients can read.
    fn copy_tables(&mut self, world: &mut World, m: usize) -> Option<()> {
        self.stored_name = None;
        let (name, confirmed) = (world.id(), world.primary_mut(m)?.visible);
        let at = world.commit_on(m, name, true, MS)?;
        world.say(|| format!("the consumer makes slot {name} on pg-{m} at {confirmed}"));
        let data = world.data_mut(m)?;
        self.received = Mark::of(&data.wal, confirmed)?;
        self.stored_name = Some(Mark { at, id: name });
        data.slot = Some(Slot { name, made_in: self.epoch, confirmed, kind: SlotKind::Own });
        Some(())
    }

    /// Returns the walsender unless it has ended.
    fn receive(&mut self, world: &mut World, dice: &mut Dice, mut walsender: Walsender) -> Option<Walsender> {
        let (m, member) =
            world.members.iter().enumerate().find(|(_, it)| it.pg_life() == Some(walsender.pg))?;
        let primary = member.primary().filter(|it| !it.stopping && member.pg_frozen <= world.now)?;
        if walsender.list != primary.names {
            if world.world_rules.end_stale_consumers
                && ha::must_end_consumers(&walsender.list, &primary.names)
            {
                return None;
            }
            if world.now >= *walsender.reloads_at.get_or_insert(world.now + dice.millis(0, 3_000)) {
                (walsender.list, walsender.reloads_at) = (primary.names.clone(), None);
            }
        }
        // During a change, the process may have either list.
        let lists = std::iter::once(&walsender.list).chain(&primary.next_names);
        let end = lists.filter_map(|list| world.decodable(member, list)).max();
        if let Some(end) = end.filter(|end| *end > self.received.at) {
            let data = world.data_mut(m)?;
            data.slot.as_mut()?.confirmed = self.received.at;
            self.received = Mark::of(&data.wal, end)?;
            self.advanced_at = world.now;
            world.judge_exported(m, end, "S9");
        }
        Some(walsender)
    }
}

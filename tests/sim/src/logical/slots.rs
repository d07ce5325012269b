//! Models replication slots, and what the driver does for them.

use std::collections::BTreeMap;

use ha::{Epoch, Incarnation, Names, ServerActionKind};

use crate::member::{LongAct, Member, ShortAct};
use crate::world::World;

/// The consumer's slot in one data directory. Neither a clone nor a rewind leaves one.
#[derive(Debug, Clone, Copy)]
pub struct Slot {
    pub(super) name: u64,
    pub(super) made_in: Epoch,
    pub(super) confirmed: usize,
    pub(super) kind: SlotKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SlotKind {
    Own,
    Synced,
    Blocker,
}

/// What a primary's logical decoding waits for.
#[derive(Debug, Clone)]
pub struct Decoding {
    pub is_halted: bool,
    /// The run of the agent that has set `is_halted`. A later one does not know the value.
    pub set_by: Option<u64>,
    member_slots: BTreeMap<Incarnation, usize>,
}

impl Decoding {
    pub(crate) fn halted_by(agent: Option<u64>) -> Self {
        Self { is_halted: true, set_by: agent, member_slots: BTreeMap::new() }
    }
}

fn is_cloning(member: &Member) -> bool {
    member.agent().is_some_and(|agent| agent.busy == Some(LongAct::Clone))
}

impl World {
    pub(crate) fn logical_view(&self, member: &Member) -> Option<ha::Logical> {
        self.outside.as_ref()?;
        let agent = member.agent()?;
        let slot = member.data.as_ref().and_then(|data| data.slot);
        let names = |kind| slot.iter().filter(|it| it.kind == kind).map(|it| it.name.to_string()).collect();
        let changes = agent.doing.contains(&ShortAct::Server(ServerActionKind::HaltDecoding));
        let decoding = member.primary().map(|primary| &primary.decoding);
        Some(ha::Logical {
            can_fail_over: !member.role().is_passive(),
            is_halted: decoding.filter(|it| it.set_by == Some(agent.life) && !changes).map(|it| it.is_halted),
            valid_slots: Some(names(SlotKind::Own)),
            ready_slots: names(SlotKind::Synced),
        })
    }

    /// Moves the members' slots on primary `p`. A new slot and that of a clone are at the end of the log,
    /// whatever their member has.
    pub(crate) fn advance_member_slots(&mut self, p: usize) {
        let Some(source) = self.members.get(p).filter(|it| it.primary().is_some()) else { return };
        let end = source.data.as_ref().map_or(0, |data| data.wal.flushed);
        let leader_of = |member: &Member| Some(member.known_record()?.leader.as_ref()?.boot);
        let cloning = self.members.iter().filter(|it| is_cloning(it) && leader_of(it) == source.boot());
        let cloning: Vec<_> = cloning.map(|member| member.promise.incarnation).collect();
        let Some(primary) = self.primary_mut(p) else { return };
        for member in &primary.prepared {
            let slot = primary.decoding.member_slots.entry(*member).or_insert(end);
            let reported = primary.senders.get(member).and_then(|sender| sender.flushed);
            *slot = if cloning.contains(member) { end } else { reported.unwrap_or(*slot) };
        }
    }

    /// Models `max_slot_wal_keep_size` on the leader, whose agent then drops the invalidated slots.
    pub(super) fn invalidate_idle_member_slots(&mut self) {
        let Some(p) = self.leader() else { return };
        let Some(primary) = self.primary_mut(p) else { return };
        let before = primary.prepared.len();
        primary.prepared.retain(|member| primary.senders.contains_key(member));
        primary.decoding.member_slots.retain(|member, _| primary.senders.contains_key(member));
        if primary.prepared.len() < before {
            self.remove_wal(p);
        }
    }

    /// How far a walsender of `member` decodes while it waits for the slots of `list`.
    pub(super) fn decodable(&self, member: &Member, list: &Names) -> Option<usize> {
        let (decoding, end) = (&member.primary()?.decoding, member.data.as_ref()?.wal.flushed);
        if decoding.is_halted && (self.world_rules.halt_for_clones || !self.members.iter().any(is_cloning)) {
            return None;
        }
        match list {
            Names::Alone => Some(end),
            Names::Quorum { members, acks } => {
                let count = if self.world_rules.list_all_slots { members.len() } else { *acks as usize - 1 };
                let mut listed = members.iter().take(count);
                listed.try_fold(end, |least, member| Some(least.min(*decoding.member_slots.get(member)?)))
            }
            Names::Unknown | Names::Placeholder => None,
        }
    }

    /// One round of a standby's slot sync worker. A slot of the standby's own stops it.
    pub(super) fn sync_slot(&mut self, m: usize) -> Option<()> {
        let member = self.members.get(m).filter(|it| it.pg_frozen <= self.now && !it.role().is_passive())?;
        let standby = member.standby()?;
        let (upstream, p) = (standby.upstream.as_ref()?, self.conns.get(&standby.conn?)?.primary);
        let drops = member.known_record().is_some_and(|record| ha::drops_own_slots(record, upstream));
        let theirs = self.data(p)?.slot.filter(|slot| slot.kind != SlotKind::Blocker);
        let is_reachable = self.net.passes(m, p) && self.net.passes(p, m);
        let data = self.data_mut(m)?;
        if data.slot.is_some_and(|slot| slot.kind != SlotKind::Synced) {
            data.slot.take_if(|_| drops);
        } else if is_reachable && theirs.is_none_or(|slot| slot.confirmed <= data.wal.flushed) {
            data.slot = theirs.map(|slot| Slot { kind: SlotKind::Synced, ..slot });
        }
        Some(())
    }

    /// Before the gate opens, puts a blocker in place of a slot that is missing or older than a forced promotion.
    pub(crate) fn block_lost_slot(&mut self, m: usize) -> Option<()> {
        let stored = self.outside.as_ref()?.consumer.stored_name?;
        let member = self.members.get_mut(m)?;
        let forced = member.known_record()?.data_loss.as_ref().map(|loss| loss.epoch);
        let data = member.data.as_mut()?;
        let found = data.slot.filter(|slot| slot.name == stored.id);
        let usable = found.filter(|slot| slot.kind != SlotKind::Blocker && Some(slot.made_in) >= forced);
        let blocks = self.world_rules.block_lost_slots && (found.is_some() || stored.is_in(&data.wal));
        let blocker = Slot { name: stored.id, made_in: Epoch(0), confirmed: 0, kind: SlotKind::Blocker };
        data.slot = usable.map(|slot| Slot { kind: SlotKind::Own, ..slot }).or(blocks.then_some(blocker));
        Some(())
    }
}

//! Faulty volumes and a restored etcd, mixed with the other faults (§12).
//!
//! Only one volume is faulty at a time, except that all may hang together.

pub(crate) mod drills;
pub(crate) mod driver;

use std::collections::BTreeSet;

use ha::{PageDamage, Promise};

use crate::dice::{Dice, SECOND, seconds};
use crate::event::Event;
use crate::major_upgrade::directories::Conversion;
use crate::member::{Data, Member};
use crate::world::World;

/// No volume hangs or fails beyond this time, so that the cluster can recover before it is judged.
const LAST_OUTAGE_ENDS: u64 = 65 * SECOND;

/// The state of one member's volume.
#[derive(Debug, Clone, Copy, Default)]
pub struct Disk {
    pub hung_until: u64,
    pub failing_until: u64,
    pub lacks_room: bool,
    /// The run of PostgreSQL in which an agent has proven the log.
    pub proven_run: Option<u64>,
}

#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    promise: Promise,
    data: Option<Data>,
    conversion: Option<Conversion>,
}

#[derive(Debug)]
pub struct Disks {
    dice: Dice,
    /// The volume that was hurt last, until it is whole again.
    victim: Option<u64>,
    /// The state to which the victim will go back.
    snapshot: Option<Snapshot>,
    /// The volume that has last lost WAL, and when.
    pub(crate) shortened: Option<(u64, u64)>,
    /// Each volume that has gone back to before a conversion, with the system of that conversion.
    lost_conversions: BTreeSet<(u64, u64)>,
    pub(crate) hurt: u64,
}

impl World {
    pub(crate) fn start_disks(&mut self) {
        let dice = Dice::new(self.seed ^ 0xD15C);
        self.disks = Some(Disks {
            dice,
            victim: None,
            snapshot: None,
            shortened: None,
            lost_conversions: BTreeSet::new(),
            hurt: 0,
        });
        self.later(7 * SECOND, Event::DiskTurn);
    }

    pub(crate) fn run_disk_turn(&mut self) {
        let Some(disks) = self.disks.as_mut().filter(|_| !self.calm) else { return };
        let pause = disks.dice.millis(500, 5_000);
        self.later(pause, Event::DiskTurn);
        self.inject_disk_fault();
    }

    /// Whether the fault after a step of an upgrade hits a volume. The usual turns seldom meet an attempt.
    pub(super) fn draws_disk_fault(&mut self) -> bool {
        self.disks.as_mut().is_some_and(|disks| disks.dice.permille(500))
    }

    /// Completes a pending rollback, or hurts a volume if the last victim is whole again.
    pub(super) fn inject_disk_fault(&mut self) {
        let Some(disks) = &mut self.disks else { return };
        let snapshot = disks.snapshot.take();
        let victim = disks.victim;
        let hurt = self.members.iter().position(|member| !member.zombie && Some(member.volume) == victim);
        let is_alone = self.newest().electorates.first().is_none_or(|it| it.members.is_empty());
        self.inject_numbered(|world| match (hurt, snapshot) {
            (Some(m), Some(snapshot)) => world.roll_back_in_outage(m, snapshot),
            (Some(m), None) if !world.is_whole(m) => {}
            // The loss of a lone leader's WAL ends the run, so most faults wait for a standby.
            _ if is_alone && world.dice.permille(850) => {}
            _ => world.hurt_volume(),
        });
    }

    /// Whether the member has recovered from the fault of its volume.
    fn is_whole(&self, m: usize) -> bool {
        let Some(member) = self.members.get(m) else { return true };
        member.disk.hung_until.max(member.disk.failing_until) < self.now
            && member.promise.page_damage.is_none()
            && member.data.as_ref().is_some_and(|data| data.readable_end.is_none())
            && member.agent().is_some_and(|agent| agent.memory.is_proven())
            && self.now - self.oracle.acknowledged_at < SECOND
    }

    fn hurt_volume(&mut self) {
        let (m, kind) = (self.victim(), self.dice.between(0, 11));
        let long = self.dice.millis(1_000, 45_000).min(LAST_OUTAGE_ENDS.saturating_sub(self.now));
        let (volume, snapshot) = (self.members.get(m).map(|member| member.volume), self.snapshot_of(m));
        let Some(disks) = &mut self.disks else { return };
        (disks.victim, disks.hurt) = (volume, disks.hurt + 1);
        match kind {
            0 => self.hang_volume(m, long),
            1 => (0..self.member_count()).for_each(|m| self.hang_volume(m, long / 2)),
            2 => self.fail_volume(m, long),
            3..=6 => disks.snapshot = snapshot,
            7..=9 => {
                let lost = self.dice.index(20) + 1;
                self.damage_wal(m, lost);
                if let Some(leader) = self.leader().filter(|_| self.dice.permille(500)) {
                    self.restart_pod(leader, true);
                }
            }
            10 => self.damage_page(m),
            _ => self.restore_backup(),
        }
    }

    fn hang_volume(&mut self, m: usize, long: u64) {
        let until = self.now + long;
        self.say(|| format!("FAULT pg-{m}: its volume hangs until {:.3}", seconds(until)));
        if let Some(member) = self.members.get_mut(m) {
            member.disk.hung_until = until;
        }
    }

    /// The time until which `event` waits for a volume.
    pub(crate) fn hung_until(&self, event: &Event) -> u64 {
        let m = match event {
            Event::StandbyFlush { m, .. }
            | Event::PrimaryFlush { m, .. }
            | Event::Started { m, .. }
            | Event::SealPromise { m, .. }
            | Event::SignalRemoved { m, .. } => Some(*m),
            Event::Wal { conn, .. } => self.conns.get(conn).map(|conn| conn.standby),
            _ => None,
        };
        m.and_then(|m| self.members.get(m)).map_or(0, |member| member.disk.hung_until)
    }

    fn fail_volume(&mut self, m: usize, long: u64) {
        let until = self.now + long;
        self.say(|| format!("FAULT pg-{m}: its volume fails until {:.3}", seconds(until)));
        if let Some(member) = self.members.get_mut(m) {
            // Writes fail just as on a full volume.
            (member.disk.failing_until, member.full_until) = (until, until);
        }
    }

    fn damage_page(&mut self, m: usize) {
        self.say(|| format!("FAULT pg-{m}: a reader finds a damaged page"));
        if let Some(member) = self.members.get_mut(m).filter(|member| member.data.is_some()) {
            member.promise.page_damage = Some(PageDamage { last_failure: 0, clone_failed: false });
        }
    }

    /// Makes the last `lost` records unreadable. A standby has not replayed them yet. A primary would never read
    /// them again, so its node also loses power.
    fn damage_wal(&mut self, m: usize, lost: usize) {
        let Some(member) = self.members.get_mut(m) else { return };
        let (is_primary, replays) =
            (member.primary().is_some(), member.standby().is_some_and(|it| it.conn.is_some()));
        let Some(data) = member.data.as_mut().filter(|_| is_primary || replays) else { return };
        let timeline = data.wal.timeline().0;
        let first = data.wal.records.iter().position(|record| record.timeline == timeline).unwrap_or(0);
        let readable = data.wal.flushed.saturating_sub(lost).max(data.consistent_at).max(first + 1);
        if readable >= data.wal.flushed {
            return;
        }
        data.readable_end = Some(readable);
        self.say(|| format!("FAULT pg-{m}: its WAL cannot be read after {readable}"));
        if is_primary {
            self.restart_pod(m, true);
            self.cut_at_damage(m);
            if let Some(data) = self.data_mut(m) {
                data.has_newer_pages = true;
            }
        }
    }

    /// Nobody knows of the WAL behind the damage any more, so new WAL will overwrite it.
    fn cut_at_damage(&mut self, m: usize) {
        let Some(data) = self.data_mut(m) else { return };
        let Some(end) = data.readable_end.take() else { return };
        data.wal.records.truncate(end);
        (data.wal.flushed, data.begins) = (data.wal.end(), data.begins.min(end));
        self.note_shortened(m);
    }

    fn note_shortened(&mut self, m: usize) {
        if let Some((disks, member)) = self.disks.as_mut().zip(self.members.get(m)) {
            disks.shortened = Some((member.volume, self.now));
        }
    }

    pub(crate) fn has_lost_conversion(&self, member: &Member, system: u64) -> bool {
        self.disks.as_ref().is_some_and(|disks| disks.lost_conversions.contains(&(member.volume, system)))
    }

    fn snapshot_of(&self, m: usize) -> Option<Snapshot> {
        let Member { promise, data, conversion, .. } = self.members.get(m)?;
        Some(Snapshot { promise: promise.clone(), data: data.clone(), conversion: conversion.clone() })
    }

    fn roll_back_in_outage(&mut self, m: usize, snapshot: Snapshot) {
        let hits_all = self.dice.permille(400);
        for other in (0..self.member_count()).filter(|other| *other == m || hits_all) {
            self.restart_pod(other, true);
        }
        self.roll_back(m, snapshot);
    }

    /// The member's pod must have ended.
    fn roll_back(&mut self, m: usize, Snapshot { promise, data, conversion }: Snapshot) {
        let end = data.as_ref().map(|data| data.wal.position());
        self.say(|| format!("FAULT pg-{m}: its volume goes back to {end:?}"));
        self.judge_rolled_back(m, &promise);
        if let Some((disks, member)) = self.disks.as_mut().zip(self.members.get_mut(m)) {
            let undone = member.conversion.as_ref().map(|it| it.copy);
            let undone = undone.filter(|copy| conversion.as_ref().is_none_or(|older| older.copy != *copy));
            disks.lost_conversions.extend(undone.map(|copy| (member.volume, copy.system_identifier)));
            member.promise = promise;
            member.data = data;
            member.conversion = conversion;
        }
        self.note_shortened(m);
    }
}

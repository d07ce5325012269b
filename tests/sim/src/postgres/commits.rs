//! Models clients and their commits on a primary: the wait for synchronous standbys, and changes of
//! `synchronous_standby_names` ("the names").

use ha::{Gate, Incarnation, Names};

use crate::event::Event;
use crate::member::Member;
use crate::misreading::Misreading;
use crate::world::World;

impl World {
    /// Changes the names. Some PostgreSQL processes use the new value at once, the rest only after a delay.
    pub fn set_names(&mut self, m: usize, names: Names) {
        let stalled = self.dice.permille(150);
        let delay = if stalled { self.dice.millis(400, 4_000) } else { self.dice.millis(5, 300) };
        let Some(primary) = self.members.get(m).and_then(|member| member.primary()) else { return };
        if *primary.next_names.as_ref().unwrap_or(&primary.names) == names {
            return;
        }
        self.judge_named(m, &names);
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(pg) = member.pg_life() else { return };
        let Some(primary) = member.primary_mut() else { return };
        primary.changes += 1;
        let change = primary.changes;
        primary.next_names = Some(names);
        self.later(delay, Event::NamesInForce { m, pg, change });
        self.acknowledge_commits(m);
    }

    pub(crate) fn names_in_force(&mut self, m: usize, pg: u64, change: u64) {
        let Some(member) = self.member_with_pg(m, pg) else {
            return;
        };
        let Some(primary) = member.primary_mut() else { return };
        if primary.changes == change
            && let Some(names) = primary.next_names.take()
        {
            primary.names = names;
        }
        self.acknowledge_commits(m);
        self.wake_agent(m);
    }

    /// A client writes to a random primary whose gate is open, even if that primary is partitioned away.
    pub(crate) fn client_write(&mut self) {
        let next = self.dice.millis(5, 60);
        self.later(next, Event::ClientWrite);
        let open: Vec<usize> = (0..self.members.len())
            .filter(|m| {
                self.members.get(*m).is_some_and(|member| {
                    member.pg_frozen <= self.now
                        && member
                            .primary()
                            .is_some_and(|primary| primary.gate == Gate::Open && !primary.stopping)
                })
            })
            .collect();
        let Some(m) = open.get(self.dice.index(open.len())).copied() else { return };
        let record = self.id();
        let flush = self.dice.millis(0, 4);
        let weak = self.dice.permille(self.weak_commits);
        let cancel = self.dice.permille(20);
        let patience = self.dice.millis(1, 2000);
        let pg = self.members.get(m).and_then(Member::pg_life);
        let (Some(at), Some(pg)) = (self.commit_on(m, record, weak, flush), pg) else { return };
        if cancel {
            self.later(patience, Event::Cancel { m, pg, at });
        }
    }

    pub(crate) fn primary_flushed(&mut self, m: usize, pg: u64, to: usize) {
        let Some(member) = self.member_with_pg(m, pg) else {
            return;
        };
        let Some(data) = &mut member.data else { return };
        data.wal.flushed = data.wal.flushed.max(to.min(data.wal.end()));
        if member.zombie {
            self.merge_zombie_log(m);
        }
        self.send_wal(m);
        self.acknowledge_commits(m);
    }

    /// A client cancels its wait for the standbys. The commit guard ignores that. Without it, PostgreSQL reports a
    /// success with a warning, which drivers take for an acknowledgement (P2).
    pub(crate) fn cancel(&mut self, m: usize, pg: u64, at: usize) {
        if !self.world_rules.commit_guard && self.end_wait(m, pg, at) {
            self.say(|| format!("a client cancels its wait for {at} on pg-{m}"));
            self.judge_lone_commit(m, at);
        }
    }

    /// Ends a commit's wait for the standbys without undoing the commit. Returns whether it was waiting.
    pub(crate) fn end_wait(&mut self, m: usize, pg: u64, at: usize) -> bool {
        self.member_with_pg(m, pg).and_then(Member::primary_mut).is_some_and(|it| it.waiting.remove(&at))
    }

    /// A client reads from every primary whose gate is open, even if that primary no longer leads (S8).
    pub(crate) fn client_read(&mut self) {
        let next = self.dice.millis(50, 800);
        self.later(next, Event::ClientRead);
        for m in 0..self.members.len() {
            let Some(member) = self.members.get(m).filter(|member| member.pg_frozen <= self.now) else {
                continue;
            };
            if let Some(visible) = member.primary().filter(|p| p.gate == Gate::Open).map(|p| p.visible) {
                self.judge_read(m, visible);
            }
        }
    }

    /// Acknowledges each waiting commit that the primary and enough standbys have flushed.
    pub fn acknowledge_commits(&mut self, m: usize) {
        let Some(member) = self.members.get(m) else { return };
        let (Some(primary), Some(data)) = (member.primary(), &member.data) else { return };
        if primary.waiting.is_empty() {
            return;
        }
        let lets = |names: &Names, at: usize| match names {
            Names::Alone => true,
            Names::Quorum { members, acks } => {
                let flushed = |incarnation: &&Incarnation| {
                    primary.senders.get(incarnation).is_some_and(|sender| sender.flushed >= Some(at))
                };
                let acks = if self.misreading == Some(Misreading::OneIsEnough) { 1 } else { *acks };
                let counted = if self.misreading == Some(Misreading::AnybodyCounts) {
                    primary.senders.keys().filter(flushed).count()
                } else {
                    members.iter().filter(flushed).count()
                };
                counted >= acks as usize
            }
            Names::Unknown | Names::Placeholder => false,
        };
        let mut released = Vec::new();
        for at in &primary.waiting {
            if *at > data.wal.flushed {
                break;
            }
            // During a change, both the old and the new names are in use, so either may release the commit.
            let mut in_use = std::iter::once(&primary.names).chain(&primary.next_names);
            if let Some(names) = in_use.find(|names| lets(names, *at)) {
                released.push((*at, names.clone()));
            }
        }
        for (at, names) in released {
            if let Some(primary) = self.primary_mut(m) {
                primary.waiting.remove(&at);
                primary.visible = primary.visible.max(at);
            }
            self.judge_acknowledged(m, at, &names);
        }
    }
}

//! Zombies are old servers that still run beside their member's new server, with the same incarnation (§2).
//!
//! There are two causes:
//! - Backends outlive their postmaster by seconds (P7).
//! - A force-deleted pod keeps running on an unreachable node, while a new pod attaches the same volume.
//!
//! A zombie is an extra entry in `World::members`. It keeps its streams and sessions, and gets its own copy
//! of the volume. It ends when its PostgreSQL ends.

use ha::Boot;

use crate::dice::MS;
use crate::event::Event;
use crate::faults::Heal;
use crate::member::{Member, PostgresState};
use crate::world::World;

impl World {
    /// The number of members, without zombies.
    pub fn member_count(&self) -> usize {
        self.members.iter().take_while(|member| !member.zombie).count()
    }

    /// Turns this member's primary into a zombie. If `whole_pod` is true, the agent becomes part of the
    /// zombie too. If it is false, the member keeps its agent. Returns the zombie's index, or `None` if the
    /// member has no primary or the primary is stopping.
    fn leave_zombie(&mut self, m: usize, whole_pod: bool) -> Option<usize> {
        let (z, life) = (self.members.len(), self.id());
        let member = self.members.get_mut(m)?;
        member.primary().filter(|primary| !primary.stopping)?;
        if let Some(data) = &mut member.data {
            data.wal.flushed = data.wal.end();
        }
        let mut pod = member.pod.take()?;
        if !whole_pod {
            let mut agent = pod.agent.take();
            if let Some(agent) = &mut agent {
                agent.cancel_server_actions();
            }
            member.pod = Some(crate::member::Pod {
                boot: pod.boot,
                agent,
                beat: pod.beat,
                pg: life,
                state: PostgresState::Down,
                terminating: pod.terminating,
                lease_from: pod.lease_from,
                role: pod.role,
                major: pod.major,
            });
            if let Some(data) = &mut member.data {
                data.clean = false;
                data.was_standby = false;
            }
            pod.beat = u64::MAX;
        }
        if let Some(agent) = &mut pod.agent {
            // Forget the running actions. Their events are queued for `m`, but the agent moves to index `z`.
            agent.busy = None;
            agent.doing.clear();
            agent.next_tick = self.now;
        }
        let (pg, boot, agent) = (pod.pg, pod.boot, pod.agent.as_ref().map(|agent| agent.life));
        let zombie = Member {
            name: member.name.clone(),
            promise: member.promise.clone(),
            data: member.data.clone(),
            conversion: member.conversion.clone(),
            pod: Some(pod),
            agent_frozen: member.agent_frozen,
            supervisor_frozen: 0,
            pg_frozen: member.pg_frozen,
            unanswered_until: 0,
            full_until: 0,
            disk: member.disk,
            thawed: member.thawed,
            settings: member.settings.clone(),
            settings_version: member.settings_version,
            claim_deleted: false,
            node_gone: None,
            node: member.node,
            volume: member.volume,
            zombie: true,
            offset: member.offset,
            rate: member.rate,
        };
        if !whole_pod {
            member.pg_frozen = 0;
        }
        self.members.push(zombie);
        self.net.grow(m);
        for conn in self.conns.values_mut().filter(|conn| conn.primary == m && conn.primary_pg == pg) {
            conn.primary = z;
        }
        let change = self.members.get(z).and_then(Member::primary).map_or(0, |primary| primary.changes);
        self.later(5 * MS, Event::NamesInForce { m: z, pg, change });
        if let Some(agent) = agent {
            self.later(MS, Event::Tick { m: z, agent });
        }
        if whole_pod {
            self.later(250 * MS, Event::Supervise { m: z, pod: boot.0 });
        }
        self.wake_agent(m);
        Some(z)
    }

    /// Kills only the postmaster. Its backends and walsenders keep running for a while.
    pub fn kill_postmaster(&mut self, m: usize) {
        let rule = self.world_rules.end_every_process;
        let lives = if rule { self.dice.millis(2, 60) } else { self.dice.millis(2_000, 8_000) };
        let Some(z) = self.leave_zombie(m, false) else {
            self.kill_postgres(m);
            return;
        };
        self.say(|| format!("pg-{m}: backends outlive the postmaster"));
        self.later(lives, Event::Heal(Heal::Zombie(z)));
    }

    /// Force-deletes a primary's pod, which keeps running while the member starts on another node. Returns
    /// false if the member has no primary or the primary is stopping.
    pub fn force_delete(&mut self, m: usize) -> bool {
        let delay = self.dice.millis(300, 8_000);
        let lives = self.dice.millis(3_000, 25_000);
        let Some(z) = self.leave_zombie(m, true) else { return false };
        let node = self.id() + 1000;
        if let Some(member) = self.members.get_mut(m) {
            member.node = node;
        }
        self.later(delay, Event::PodStart { m });
        self.later(lives, Event::Heal(Heal::Zombie(z)));
        true
    }

    pub fn end_zombie(&mut self, z: usize) {
        if !self.members.get(z).is_some_and(|member| member.zombie && member.pod.is_some()) {
            return;
        }
        self.say(|| format!("ghost {z} ends"));
        self.merge_zombie_log(z);
        self.kill_postgres(z);
    }

    /// Copies the WAL of zombie `z` to its member, because in reality both share one data directory. Applies
    /// only to backends that outlived their postmaster, and only until the member starts a new server.
    pub(crate) fn merge_zombie_log(&mut self, z: usize) {
        let Some(zombie) = self.members.get(z).filter(|zombie| zombie.pod.is_some()) else { return };
        let boot: Option<Boot> = zombie.pod.as_ref().filter(|pod| pod.beat == u64::MAX).map(|pod| pod.boot);
        let Some(wal) = zombie.data.as_ref().map(|data| data.wal.clone()).filter(|_| boot.is_some()) else {
            return;
        };
        let heir = self.members.iter_mut().find(|member| {
            !member.zombie
                && member
                    .pod
                    .as_ref()
                    .is_some_and(|pod| Some(pod.boot) == boot && matches!(pod.state, PostgresState::Down))
        });
        if let Some(data) = heir.and_then(|member| member.data.as_mut())
            && data.wal.common(&wal) == data.wal.end()
        {
            data.wal = wal;
        }
    }

    /// The zombies that run in this member's current pod.
    fn zombies_beside(&self, m: usize) -> Vec<usize> {
        let Some(boot) = self.boot(m) else { return Vec::new() };
        (self.member_count()..self.members.len()).filter(|z| self.boot(*z) == Some(boot)).collect()
    }

    /// Ends all leftover PostgreSQL processes in this pod, as the driver does before it starts a server.
    pub fn end_zombies_beside(&mut self, m: usize) {
        for z in self.zombies_beside(m) {
            self.end_zombie(z);
        }
    }

    /// Gives a starting server the WAL of the old backends that still run in its pod. Called only if the rule
    /// `end_every_process` is switched off, because with that rule the driver ends those backends first.
    pub fn start_over_zombies(&mut self, m: usize) {
        for z in self.zombies_beside(m) {
            self.merge_zombie_log(z);
        }
    }
}

//! Lists all kinds of random faults, and implements the simple ones. The submodules implement the rest.

pub mod disks;
mod freeze;
mod healing;
mod major_upgrade;
mod manual_changes;
mod supervisor;
pub(crate) mod triggered;
mod unkept_record;
mod users;
mod volumes;

use ha::{Incarnation, Promise, WhenShort};

use crate::dice::{Dice, MS, SECOND, seconds};
use crate::event::Event;
use crate::member::{LongAct, PostgresState};
use crate::world::World;

pub use healing::Heal;

type InjectFault = fn(&mut World, usize);

/// Every kind of fault: its name, its default relative frequency, and a function that injects it at a member.
pub const FAULTS: [(&str, u64, InjectFault); 48] = [
    ("postgres", 12, |w, m| {
        w.say(|| format!("FAULT pg-{m}: Postgres is killed"));
        w.kill_postgres(m);
    }),
    ("agent", 8, |w, m| w.kill_agent(m)),
    ("pod", 10, |w, m| w.restart_pod(m, false)),
    ("power", 10, |w, m| w.restart_pod(m, true)),
    ("freeze", 16, World::freeze),
    ("partition", 16, World::partition),
    ("api-link", 6, World::cut_api),
    ("api", 6, |w, _| w.stop_api_server()),
    ("volume", 4, World::lose_volume),
    ("terminate", 5, World::terminate),
    ("leave", 3, World::mark_as_leaving),
    ("handover", 6, World::request_switchover),
    ("postmaster", 6, |w, m| {
        w.say(|| format!("FAULT pg-{m}: the postmaster is killed"));
        w.kill_postmaster(m);
    }),
    ("force", 5, |w, m| {
        if w.members.get(m).is_some_and(|member| member.primary().is_some()) {
            w.say(|| format!("FAULT pg-{m}: the pod is deleted by force and goes on"));
            w.force_delete(m);
        }
    }),
    ("swizzle", 6, |w, _| w.swizzle()),
    ("link", 8, World::degrade_link),
    ("disk", 5, World::fill_disk),
    ("wishes", 6, World::change_settings),
    ("record", 4, |w, _| match w.dice.between(0, 2) {
        0 => w.damage_record(),
        1 => w.restore_backup(),
        _ => w.empty_write_route(),
    }),
    ("promote", 3, World::force_promotion),
    ("pause", 2, |w, _| w.pause_operator()),
    ("promotion", 2, |w, _| w.interrupt_promotion()),
    ("win", 2, |w, _| w.delay_answer_to_winner()),
    ("renewal", 1, |w, _| w.crash_during_renewal()),
    ("lease", 1, |w, _| w.answer_renewal_late()),
    ("change", 2, |w, _| w.interrupt_electorate_change()),
    ("turn", 1, |w, _| w.reverse_electorate_change()),
    ("laggard", 2, |w, _| w.leave_laggard_behind()),
    ("two-left", 1, |w, _| w.leave_two_members()),
    ("blind", 1, |w, _| w.hide_lease_from_standby()),
    ("forgetting", 1, |w, _| w.forget_renewal()),
    ("controller", 6, |w, _| w.disturb_operators()),
    ("node", 2, World::lose_node),
    ("claim", 2, World::delete_claim),
    ("labels", 2, World::damage_labels),
    ("route", 2, World::damage_route),
    ("synchronous-commit", 2, |w, _| w.lower_synchronous_commit()),
    ("clock", 3, World::step_wall_clock),
    ("joining", 1, World::lose_joined_member),
    ("deletion", 2, |w, _| w.delete_written_record()),
    ("unkept", 1, World::lose_widened_record),
    ("lonely", 3, World::isolate_from_leader),
    ("supervisor", 3, World::hang_supervisor),
    ("volumes", 1, World::mix_up_volumes),
    ("unanswered", 4, World::stop_answering_for_a_while),
    ("restart", 3, World::restart_in_place),
    ("outlast", 1, |w, _| w.outlast_a_lease()),
    ("switchover", 8, |w, _| w.annotate_switchover()),
];

impl World {
    fn is_focused_on(&self, fault: &str) -> bool {
        self.sparse
            && self.weights.into_iter().zip(FAULTS).any(|(weight, (name, ..))| name == fault && weight > 0)
    }

    fn any_member(&mut self) -> usize {
        let n = self.member_count();
        self.dice.index(n)
    }

    /// Chooses the member that a fault hits: the leader in half of the cases, otherwise any member.
    fn victim(&mut self) -> usize {
        match self.leader() {
            Some(leader) if leader < self.member_count() && self.dice.permille(500) => leader,
            _ => self.any_member(),
        }
    }

    pub(crate) fn inject_next_fault(&mut self) {
        if self.calm {
            return;
        }
        let pause = match (self.sparse, self.dice.permille(300)) {
            (true, _) => self.dice.millis(1_000, 9_000),
            (false, true) => self.dice.millis(20, 900),
            (false, false) => self.dice.millis(900, 9_000),
        };
        self.later(pause, Event::Fault);
        self.inject_numbered(Self::inject_fault);
    }

    fn inject_numbered(&mut self, fault: impl FnOnce(&mut Self)) {
        self.fault_count += 1;
        let number = self.fault_count;
        if self.skip.contains(&number) {
            return;
        }
        // Each fault has its own random generator, so that skipping one fault does not change later ones.
        let own = Dice::new(self.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ number);
        let usual = std::mem::replace(&mut self.dice, own);
        fault(self);
        self.dice = usual;
    }

    fn inject_fault(&mut self) {
        let m = self.victim();
        let mut left = self.dice.between(0, self.weights.iter().sum::<u64>().saturating_sub(1));
        for (weight, (_, _, fault)) in self.weights.into_iter().zip(FAULTS) {
            if left < weight {
                fault(self, m);
                return;
            }
            left -= weight;
        }
    }

    fn cut_api(&mut self, m: usize) {
        let until = self.dice.millis(300, 30_000);
        self.lose_api(m);
        self.later(until, Event::Heal(Heal::ApiLink(m)));
    }

    fn stop_api_server(&mut self) {
        let until = self.dice.millis(300, 15_000);
        self.say(|| "FAULT the API server is down".to_owned());
        self.api.down = true;
        self.later(until, Event::Heal(Heal::Api));
    }

    fn mark_as_leaving(&mut self, m: usize) {
        let name = self.members.get(m).map(|member| member.name.clone());
        self.say(|| format!("FAULT pg-{m} is to leave"));
        self.settings.leaving.extend(name);
        self.publish_settings();
        let until = self.dice.millis(3_000, 20_000);
        self.later(until, Event::Heal(Heal::Leaving(m)));
    }

    fn change_settings(&mut self, m: usize) {
        let n = self.member_count();
        let name = self.members.get(m).map(|member| member.name.clone());
        match self.dice.between(0, 3) {
            0 => self.settings.acks = if self.settings.acks == 1 && n > 2 { 2 } else { 1 },
            1 => {
                let priority = i32::try_from(self.dice.between(0, 20)).unwrap_or(0);
                self.settings.priorities.extend(name.map(|name| (name, priority)));
            }
            2 if n > 2 => {
                self.settings.electable.retain(|known| Some(known) != name.as_ref());
                let until = self.dice.millis(2_000, 15_000);
                self.later(until, Event::Heal(Heal::Electable(m)));
            }
            _ => {
                self.settings.when_short = match self.settings.when_short {
                    WhenShort::Continue => WhenShort::Block,
                    WhenShort::Block => WhenShort::Continue,
                };
            }
        }
        self.say(|| {
            let s = &self.settings;
            format!("FAULT other wishes: acks {} {:?} electable {:?}", s.acks, s.when_short, s.electable)
        });
        self.publish_settings();
    }

    /// Cuts most members off from their peers, each at a random time and for a random duration.
    fn swizzle(&mut self) {
        self.say(|| "FAULT a swizzled partition".to_owned());
        for m in 0..self.member_count() {
            if self.dice.permille(700) {
                let at = self.dice.millis(1, 3_000);
                let back = at + self.dice.millis(200, 10_000);
                self.later(at, Event::Cut { m });
                self.later(back, Event::Heal(Heal::Cut(m)));
            }
        }
    }

    fn degrade_link(&mut self, m: usize) {
        let other = self.any_member();
        let (loss, delay) = (self.dice.between(0, 1000), self.dice.between(0, 3000));
        let until = self.dice.millis(1_000, 15_000);
        let both = self.dice.permille(500);
        let twice = self.dice.between(0, 500);
        self.say(|| {
            format!("FAULT pg-{m} to pg-{other}: loses {loss} in 1000, {twice} twice, {delay} ms slower")
        });
        for (from, to) in [(m, other), (other, m)].into_iter().take(if both { 2 } else { 1 }) {
            if let Some(link) = self.net.link_mut(from, to) {
                link.loss = loss;
                link.twice = twice;
                link.delay = delay;
            }
        }
        self.later(until, Event::Heal(Heal::Network));
    }

    /// Cuts the leader off from the API server for longer than the lease of asynchronous mode. For the last
    /// 9 s of that outage, also cuts one standby off from its peers.
    fn outlast_a_lease(&mut self) {
        let (m, at) = (self.any_member(), self.dice.millis(18_000, 24_000));
        let Some(leader) = self.leader().filter(|leader| *leader != m) else { return };
        self.lose_api(leader);
        self.later(at, Event::Cut { m });
        self.later(at + 9 * SECOND, Event::Heal(Heal::Cut(m)));
        self.later(at + 9 * SECOND, Event::Heal(Heal::ApiLink(leader)));
    }

    fn stop_answering_for_a_while(&mut self, m: usize) {
        let long = self.dice.millis(500, 20_000);
        self.stop_answering(m, long);
    }

    /// For `long` nanoseconds, PostgreSQL answers no new connection, not even the agent's. Open sessions keep
    /// working.
    pub(crate) fn stop_answering(&mut self, m: usize, long: u64) {
        let until = self.now + long;
        self.say(|| format!("FAULT pg-{m}: Postgres answers nobody anew until {:.3}", seconds(until)));
        if let Some(member) = self.members.get_mut(m) {
            member.unanswered_until = until;
        }
    }

    /// The agent stops PostgreSQL cleanly to apply new parameters, without a switchover.
    fn restart_in_place(&mut self, m: usize) {
        let Some(pod) = self.pod_mut(m) else { return };
        let runs = matches!(pod.state, PostgresState::Primary(_) | PostgresState::Standby(_));
        let Some(agent) = pod.agent.as_mut().filter(|agent| runs && agent.busy.is_none()) else { return };
        agent.busy = Some(LongAct::Stop);
        self.say(|| format!("FAULT pg-{m}: Postgres is restarted for new parameters"));
        self.stop_fast(m);
    }

    fn fill_disk(&mut self, m: usize) {
        let until = self.now + self.dice.millis(500, 15_000);
        self.say(|| format!("FAULT pg-{m}: no space left until {:.3}", seconds(until)));
        if let Some(member) = self.members.get_mut(m) {
            member.full_until = until;
        }
        if self.dice.permille(500) {
            self.remove_wal(m);
        }
    }

    /// Removes WAL even though absent standbys still need it, as `max_slot_wal_keep_size` does.
    pub(crate) fn remove_wal(&mut self, m: usize) {
        self.say(|| format!("FAULT pg-{m}: WAL that is flushed is removed"));
        if let Some(data) = self.data_mut(m) {
            data.begins = data.wal.flushed;
        }
    }

    fn pause_operator(&mut self) {
        self.say(|| "FAULT the operator is paused".to_owned());
        self.settings.paused = true;
        self.publish_settings();
        let until = self.dice.millis(2_000, 30_000);
        self.later(until, Event::Heal(Heal::Paused));
    }

    fn kill_agent(&mut self, m: usize) {
        let delay = self.dice.millis(200, 5_000);
        self.kill_agent_for(m, delay);
    }

    fn kill_agent_for(&mut self, m: usize, delay: u64) {
        let Some(pod) = self.pod_mut(m) else { return };
        pod.agent = None;
        let pod = pod.boot.0;
        self.say(|| format!("FAULT pg-{m}: the agent is killed"));
        self.later(delay, Event::AgentStart { m, pod });
    }

    fn restart_pod(&mut self, m: usize, power: bool) {
        let delay = self.dice.millis(300, 15_000);
        self.say(|| format!("FAULT pg-{m}: {}", if power { "power cut" } else { "the pod is killed" }));
        self.kill_pod(m, power);
        self.later(delay, Event::PodStart { m });
    }

    fn partition(&mut self, m: usize) {
        let n = self.member_count();
        let one_way = self.dice.permille(250);
        let mut inside = vec![false; n];
        for (other, inside) in inside.iter_mut().enumerate() {
            *inside = other == m || self.dice.permille(250);
        }
        let api_too = self.dice.permille(500);
        self.say(|| format!("FAULT partition {inside:?} one way {one_way} API too {api_too}"));
        for from in 0..n {
            for to in 0..n {
                let (a, b) = (inside.get(from) == Some(&true), inside.get(to) == Some(&true));
                if (a && !b) || (b && !a && !one_way) {
                    self.net.cut(from, to);
                }
            }
            if api_too && inside.get(from) == Some(&true) {
                self.net.set_api(from, false);
            }
        }
        let until = self.dice.millis(500, 15_000);
        self.later(until, Event::Heal(Heal::Network));
    }

    /// Cuts one standby off from the leader, while all other members stay connected to the leader. Usually
    /// only the direction from the leader to the standby is cut.
    fn isolate_from_leader(&mut self, _: usize) {
        let (m, both) = (self.any_member(), self.dice.permille(300));
        let Some(leader) = self.leader().filter(|leader| *leader != m) else { return };
        let until = self.dice.millis(2_500, 12_000);
        self.say(|| format!("FAULT pg-{m}: hears nothing of pg-{leader}, both ways {both}"));
        self.net.cut(leader, m);
        if both {
            self.net.cut(m, leader);
        }
        self.later(until, Event::Heal(Heal::Network));
    }

    /// Destroys the volume of `m`, but only if all other members are healthy and have the data. No protocol
    /// can survive the loss of a commit's last copy (§3).
    fn lose_volume(&mut self, m: usize) {
        if self.can_spare(m) {
            self.replace_volume(m);
        }
    }

    /// Whether the cluster survives the loss of this member's data.
    fn can_spare(&self, m: usize) -> bool {
        if !self.is_active(m) {
            return self.is_dispensable(m);
        }
        let record = &self.api.record;
        let Some(newest) = record.current_electorate() else { return false };
        let active = || self.active_members().map(|(_, member)| member);
        let n = active().count();
        let leader_well = self
            .leader()
            .is_some_and(|leader| self.members.get(leader).is_some_and(|member| member.primary().is_some()));
        let is_upgrading = record.upgrade.is_some() || record.is_in_epoch_of_upgrade();
        let whole = newest.members.len() + 1 == n
            && record.electorates.len() == 1
            && (record.fence_xid.is_some() || is_upgrading)
            && newest.seals_needed().is_some_and(|needed| needed < n)
            && n > 2
            && newest.members.iter().all(|id| active().any(|member| member.id() == *id))
            && active().all(|member| member.pod.is_some() && member.data.is_some());
        let relied = self.oracle.relied_on.len();
        let others_hold = self.active_members().filter(|(other, _)| *other != m).all(|(_, member)| {
            member.data.as_ref().is_some_and(|data| {
                data.wal.flushed >= relied
                    && relied.checked_sub(1).is_none_or(|last| {
                        data.wal.records.get(last).map(|rec| rec.id) == self.oracle.relied_on.last().copied()
                    })
            })
        });
        whole && (leader_well || is_upgrading) && others_hold
    }

    pub(crate) fn replace_volume(&mut self, m: usize) {
        self.say(|| format!("FAULT pg-{m}: its volume is lost"));
        self.kill_pod(m, true);
        let (incarnation, delay) = (self.dice.number(), self.dice.millis(500, 5_000));
        let keep = !self.world_rules.new_incarnation;
        let Some(member) = self.members.get_mut(m) else { return };
        let old = member.promise.incarnation;
        member.data = None;
        member.conversion = None;
        member.volume = incarnation;
        member.promise = Promise::new(if keep { old } else { Incarnation(incarnation) }, "cluster");
        self.later(delay, Event::PodStart { m });
    }

    pub(crate) fn terminate(&mut self, m: usize) {
        let Some(pod) = self.pod_mut(m) else { return };
        pod.terminating = true;
        let boot = pod.boot.0;
        self.say(|| format!("FAULT pg-{m}: the pod is terminated"));
        self.wake_agent(m);
        self.later(500 * MS, Event::Heal(Heal::Terminated(m, boot)));
    }

    /// A user asks for a switchover through the settings, and leaves the request there. Some requests name
    /// an epoch that is over or has not begun.
    fn annotate_switchover(&mut self) {
        let m = self.any_member();
        let to = self.members.get(m).map(|member| member.name.clone()).filter(|_| self.dice.permille(700));
        let now = self.api.record.epoch;
        let epoch = match self.dice.between(0, 9) {
            0 => ha::Epoch(now.0.saturating_sub(1)),
            1 => now.next(),
            _ => now,
        };
        self.say(|| format!("FAULT a user asks for a switchover in epoch {epoch} to {to:?}"));
        self.settings.switchover = Some(ha::RequestedSwitchover { epoch, to });
        self.publish_settings();
    }

    fn request_switchover(&mut self, m: usize) {
        let there = self.api.hidden.is_none() && self.api.newest.is_none();
        if self.api.record.leader.is_none() || self.api.down || !there {
            return;
        }
        let name = self.members.get(m).map(|member| member.name.clone());
        self.say(|| format!("FAULT somebody wishes pg-{m} to lead"));
        let to = name.filter(|_| self.dice.permille(700));
        self.api.request_switchover(to);
    }
}

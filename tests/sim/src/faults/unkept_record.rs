//! An electorate is widened, and the record is deleted before anybody has written that to disk.
//!
//! Four things must happen within seconds: the leader's disk is slow, the other members do not read the record, only a
//! new standby acknowledges under the new names, and the agents that know the write die before the record is restored.
//! Each could happen by chance. Only this fault exposes the mutation `names-before-keeping`.

use crate::dice::{MS, SECOND};
use crate::event::Event;
use crate::faults::Heal;
use crate::faults::triggered::{FollowUp, Moment};
use crate::world::World;

impl World {
    pub(super) fn lose_widened_record(&mut self, m: usize) {
        if self.member_count() < 3 || self.leader() == Some(m) {
            return;
        }
        self.say(|| {
            format!("FAULT pg-{m}: the pod is killed, and nobody keeps the record that names it again")
        });
        self.kill_pod(m, false);
        self.arm_trigger(Moment::Unkept, 1);
        // Longer than an electorate needs to shrink.
        let shrunk = self.dice.millis(7_000, 10_000);
        self.later(shrunk, Event::PodStart { m });
    }

    /// `joined` has widened the electorate. Only the leader learns of it, and writes it to disk late.
    pub(super) fn delay_keeping(&mut self, leader: usize, joined: usize) {
        self.say(|| format!("FAULT pg-{leader}: what it keeps of the record is written late"));
        let agent = self.members.get_mut(leader).and_then(|member| member.pod.as_mut()?.agent.as_mut());
        let Some(agent) = agent.filter(|agent| !agent.keeping) else { return };
        agent.keeping = true;
        let life = agent.life;
        self.later(10 * SECOND, Event::Kept { m: leader, agent: life });
        let until = self.dice.millis(15_000, 20_000);
        for m in (0..self.member_count()).filter(|m| *m != leader) {
            self.lose_api(m);
            self.later(until, Event::Heal(Heal::ApiLink(m)));
        }
        let in_force = self.dice.millis(50, 800);
        self.later(in_force, Event::FollowUp { part: FollowUp::OneIsHeard(leader, joined) });
    }

    /// Only the new standby still reaches the leader. Some commits later the record is deleted, and whoever
    /// knows its last write forgets it.
    pub(super) fn isolate_with_new_standby(&mut self, leader: usize, joined: usize) {
        self.say(|| format!("FAULT only pg-{joined} still reaches pg-{leader}"));
        for m in (0..self.member_count()).filter(|m| *m != leader && *m != joined) {
            for (from, to) in [(leader, m), (m, leader)] {
                if let Some(link) = self.net.link_mut(from, to) {
                    link.up = false;
                }
            }
        }
        let until = self.dice.millis(15_000, 20_000);
        self.later(until, Event::Heal(Heal::Network));
        let deleted = self.dice.millis(300, 1_200);
        self.later(deleted, Event::FollowUp { part: FollowUp::Forgotten(leader, joined) });
    }

    /// The record is deleted and all agents die. Only two members hold what was acknowledged since, and they
    /// lose their power when the record is restored.
    pub(super) fn forget_widened_record(&mut self, leader: usize, joined: usize) {
        self.follow_up(FollowUp::Deleted);
        for m in 0..self.member_count() {
            let delay = self.dice.millis(200, 1_000);
            self.kill_agent_for(m, delay);
            if let Some(up) = self.net.api.get_mut(m) {
                *up = true;
            }
        }
        self.arm_trigger(Moment::Restored(leader, joined), 1);
    }

    /// The operator has restored a deleted record.
    pub(crate) fn on_record_restored(&mut self) {
        let waits = self.triggers.keys().find_map(|moment| match moment {
            Moment::Restored(leader, joined) => Some((*leader, *joined)),
            _ => None,
        });
        let Some((leader, joined)) = waits else { return };
        let moment = Moment::Restored(leader, joined);
        if self.fires_trigger(moment, 1000) {
            self.later(MS, Event::FollowUp { part: FollowUp::Dies(leader) });
            self.later(MS, Event::FollowUp { part: FollowUp::Dies(joined) });
            self.restore_dice(moment);
        }
        self.triggers.remove(&moment);
    }
}

//! A fault that makes the leader add a standby to the electorate. The new record is then deleted before any
//! member has stored ("kept") a copy on its disk.
//!
//! Only this fault exposes the mutation `names-before-keeping`, in which a leader sets
//! `synchronous_standby_names` before it has stored the new record. The mutation does harm only if four
//! things happen within seconds, so this fault arranges all four:
//!
//! - The leader's disk is slow.
//! - The other members do not read the new record.
//! - Only the new standby acknowledges commits.
//! - Every agent that knows the new record dies before the operator restores the deleted record.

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
        // Restart the pod late, so that the leader removes `m` from the electorate and later adds it back.
        let shrunk = self.dice.millis(7_000, 10_000);
        self.later(shrunk, Event::PodStart { m });
    }

    /// Called when a new record adds member `joined` to the electorate. Delays the leader's write of this
    /// record to disk. Cuts the other members off from the API server, so that they cannot read the record.
    pub(super) fn delay_keeping(&mut self, leader: usize, joined: usize) {
        self.say(|| format!("FAULT pg-{leader}: what it keeps of the record is written late"));
        let agent = self.pod_mut(leader).and_then(|pod| pod.agent.as_mut());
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

    /// Cuts the leader off from all standbys except `joined`. A few commits later, the record is deleted and
    /// all agents restart.
    pub(super) fn isolate_with_new_standby(&mut self, leader: usize, joined: usize) {
        self.say(|| format!("FAULT only pg-{joined} still reaches pg-{leader}"));
        for m in (0..self.member_count()).filter(|m| *m != leader && *m != joined) {
            self.net.cut_both(leader, m);
        }
        let until = self.dice.millis(15_000, 20_000);
        self.later(until, Event::Heal(Heal::Network));
        let deleted = self.dice.millis(300, 1_200);
        self.later(deleted, Event::FollowUp { part: FollowUp::Forgotten(leader, joined) });
    }

    /// Deletes the record and kills all agents. Also schedules a power cut for the moment when the record is
    /// restored. The cut hits `leader` and `joined`, the only members that hold the latest commits.
    pub(super) fn forget_widened_record(&mut self, leader: usize, joined: usize) {
        self.follow_up(FollowUp::Deleted);
        for m in 0..self.member_count() {
            let delay = self.dice.millis(200, 1_000);
            self.kill_agent_for(m, delay);
            self.net.set_api(m, true);
        }
        self.arm_trigger(Moment::Restored(leader, joined), 1);
    }

    /// Called when the operator has restored a deleted record.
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

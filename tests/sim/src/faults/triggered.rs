//! Faults that wait for a rare event, such as a step of a promotion or a swap that has just taken effect.
//!
//! Some safety rules matter only for a few milliseconds after such an event. A random fault hits that window
//! in one seed of a thousand, but a triggered fault hits it in most seeds. A triggered fault does only what
//! could also happen by chance: a crash, a cut connection, or a lost or late response.
//!
//! A *win* is the swap by which an elected member becomes the leader.

use ha::{DurabilityMode, Purpose};

use crate::api_server::Hidden;
use crate::dice::{Dice, MS};
use crate::event::Event;
use crate::faults::Heal;
use crate::member::Member;
use crate::world::World;

/// The event that triggers a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Moment {
    /// A promotion has finished one of its steps: writing history files, signaling PostgreSQL, removing
    /// `standby.signal`, or leaving recovery.
    Step,
    /// A win took effect, and the winner will not get the response.
    Won,
    /// A win took effect, and the winner's node will lose power.
    Elected,
    /// A new leader has opened its gate and committed its epoch, by writing `fence_xid` to the record.
    Committed,
    /// A lease was renewed, and its holder will crash.
    Renewed,
    /// A lease was renewed, and its holder will get the response late.
    Prolonged,
    /// A lease was renewed, and its holder's agent will die before the next renewal.
    Forgotten,
    /// An electorate was added to the record, and the leader will be slow to store the record on disk.
    Widened,
    /// An electorate was added because a user changed the number of acks. The user will undo the change.
    Turned,
    /// A member joined an electorate, and will lose its node.
    Joined,
    /// The record was written, and will be deleted before its writer gets the response.
    Deleted,
    /// The old electorates were removed from the record before the leader stored the new electorate on disk.
    Narrowed,
    /// An electorate was added. Only the leader will see the new record, and its disk will be slow.
    Unkept,
    /// A deleted record was restored. Only these two members have the latest commits; both will lose power.
    Restored(usize, usize),
}

#[derive(Debug)]
pub(crate) struct Trigger {
    left: u64,
    dice: Dice,
}

/// A later step of a fault that has several steps.
#[derive(Debug, Clone, Copy)]
pub enum FollowUp {
    /// The agent is killed, and the member is cut off from the API server for a while.
    Agent(usize),
    /// The API server answers again, and this member's agent reads the record at once.
    ApiBack(usize),
    /// The agent is killed, and sometimes PostgreSQL too. The new agent reads the record once, and is then
    /// cut off from its peers and the API server.
    Forgets(usize),
    /// The operator's view of the cluster is not updated for a while.
    Behind,
    Node(usize),
    Deleted,
    /// The leader's node loses power.
    Leader,
    /// This member's node loses power.
    Dies(usize),
    /// The leader (first field) is cut off from all members except one standby (second field).
    OneIsHeard(usize, usize),
    /// The record is deleted and all agents restart. Only the leader (first field) and one standby (second
    /// field) have all commits.
    Forgotten(usize, usize),
    /// Only two members are left, and a human forces the first of them to lead.
    TwoLeft(usize, usize),
}

impl World {
    pub(super) fn arm_trigger(&mut self, moment: Moment, times: u64) {
        self.say(|| format!("FAULT something lies in wait for {moment:?}, {times} times"));
        let dice = Dice::new(self.dice.number());
        self.triggers.insert(moment, Trigger { left: times, dice });
    }

    pub(super) fn interrupt_promotion(&mut self) {
        let times = self.dice.between(2, 5);
        self.arm_trigger(Moment::Step, times);
        self.fail_leader();
    }

    /// Withholds the response to the next win. The winner still sees the new record through its watch.
    pub(super) fn delay_answer_to_winner(&mut self) {
        self.arm_trigger(Moment::Won, 1);
        self.fail_leader();
    }

    /// Deletes the record right after a write. Most often, that write is a win.
    pub(super) fn delete_written_record(&mut self) {
        let times = self.dice.between(1, 2);
        self.arm_trigger(Moment::Deleted, times);
        self.fail_leader();
    }

    /// In three cases out of four, makes the leader fail, so that another member is elected.
    fn fail_leader(&mut self) {
        let Some(leader) = self.leader().filter(|leader| *leader < self.member_count()) else { return };
        match self.dice.between(0, 3) {
            0 => self.kill_postgres(leader),
            1 => self.restart_pod(leader, true),
            2 => self.cut_off(leader, 0, 12_000),
            _ => {}
        }
    }

    pub(super) fn crash_during_renewal(&mut self) {
        self.arm_trigger(Moment::Renewed, 1);
    }

    /// The leader learns late that it has renewed its lease, and is then cut off.
    pub(super) fn answer_renewal_late(&mut self) {
        self.arm_trigger(Moment::Prolonged, 1);
    }

    /// The leader's agent restarts, and so no longer knows the age of its lease. It is then cut off.
    pub(super) fn forget_renewal(&mut self) {
        if self.settings.mode == DurabilityMode::Async {
            self.arm_trigger(Moment::Forgotten, 1);
        }
    }

    /// Hides the lease renewals from one standby by cutting it off from the leader and the API server. Once
    /// the standby has sealed itself, `on_seal` reconnects it to the API server and cuts off the leader.
    pub(super) fn hide_lease_from_standby(&mut self) {
        let blind = self.any_member();
        let Some(leader) = self.leader().filter(|leader| *leader != blind) else { return };
        if self.settings.mode == DurabilityMode::Quorum || self.blind.is_some() {
            return;
        }
        self.say(|| format!("FAULT pg-{blind}: sees neither pg-{leader} nor the record"));
        self.blind = Some(blind);
        self.lose_api(blind);
        self.net.cut_both(blind, leader);
    }

    /// Kills the leader's agent after an electorate change, before the new record is stored on disk.
    pub(super) fn interrupt_electorate_change(&mut self) {
        let times = self.dice.between(1, 3);
        self.arm_trigger(Moment::Widened, times);
    }

    /// A user changes the number of acks, and changes it back before `synchronous_standby_names` is updated.
    pub(super) fn reverse_electorate_change(&mut self) {
        if self.member_count() > 2 {
            self.arm_trigger(Moment::Turned, 1);
            self.toggle_acks();
            self.publish_settings();
        }
    }

    /// Keeps member `m` down until it is in no electorate, and then freezes the operator's view of the
    /// cluster. The member then restarts, rejoins an electorate, and loses its node.
    pub(super) fn lose_joined_member(&mut self, m: usize) {
        if self.member_count() < 3 || self.leader() == Some(m) {
            return;
        }
        self.say(|| {
            format!("FAULT pg-{m}: the pod is killed, and its node is gone when it has joined again")
        });
        self.kill_pod(m, false);
        self.arm_trigger(Moment::Joined, 1);
        // Wait until the electorate has shrunk and the operator has noticed.
        let shrunk = self.dice.millis(6_500, 8_000);
        self.later(shrunk, Event::FollowUp { part: FollowUp::Behind });
        self.later(shrunk + 1_700 * MS, Event::PodStart { m });
        self.later(shrunk + 22_000 * MS, Event::Heal(Heal::Operators));
    }

    fn toggle_acks(&mut self) {
        self.settings.acks = if self.settings.acks == 1 { 2 } else { 1 };
        self.say(|| format!("FAULT other wishes: acks {}", self.settings.acks));
    }

    /// The leader dies while one standby is behind. Then the leader's successor dies, too.
    pub(super) fn leave_laggard_behind(&mut self) {
        let (less, moment) = (self.any_member(), self.dice.permille(500));
        let Some(leader) = self.leader().filter(|leader| *leader != less) else { return };
        let when = self.slow_down(leader, less);
        self.arm_trigger(if moment { Moment::Elected } else { Moment::Committed }, 1);
        self.later(when, Event::FollowUp { part: FollowUp::Leader });
    }

    /// Slows the link from `leader` to the standby `less`. Returns the delay until the fault's next step.
    fn slow_down(&mut self, leader: usize, less: usize) -> u64 {
        let slow = self.dice.between(300, 2_000);
        self.say(|| format!("FAULT pg-{leader} to pg-{less}: {slow} ms slower"));
        if let Some(link) = self.net.link_mut(leader, less) {
            link.delay = slow;
        }
        self.dice.millis(100, 1_500)
    }

    /// Takes down all members but two, one of which lags. A human forces the up-to-date member to lead, and
    /// that member loses power right after its win.
    pub(super) fn leave_two_members(&mut self) {
        let (left, less) = (self.any_member(), self.any_member());
        let Some(leader) = self.leader().filter(|leader| *leader != left && *leader != less) else { return };
        let all_there = (0..self.member_count()).all(|m| {
            let member = self.members.get(m);
            m == leader
                || !self.is_active(m)
                || member.and_then(Member::standby).is_some_and(|standby| standby.conn.is_some())
        });
        if left == less || self.member_count() < 4 || !all_there {
            return;
        }
        let when = self.slow_down(leader, less);
        self.arm_trigger(Moment::Elected, 1);
        self.later(when, Event::FollowUp { part: FollowUp::TwoLeft(left, less) });
    }

    /// Returns whether a fault is waiting for `moment` and fires now. If so, all random numbers come from the
    /// trigger's own generator until [`World::restore_dice`] is called.
    pub(super) fn fires_trigger(&mut self, moment: Moment, permille: u64) -> bool {
        if self.calm {
            return false;
        }
        let Some(trigger) = self.triggers.get_mut(&moment).filter(|trigger| trigger.left > 0) else {
            return false;
        };
        if !trigger.dice.permille(permille) {
            return false;
        }
        trigger.left -= 1;
        std::mem::swap(&mut self.dice, &mut trigger.dice);
        true
    }

    pub(super) fn restore_dice(&mut self, moment: Moment) {
        if let Some(trigger) = self.triggers.get_mut(&moment) {
            std::mem::swap(&mut self.dice, &mut trigger.dice);
        }
    }

    pub(crate) fn on_promotion_step(&mut self, m: usize) {
        if !self.fires_trigger(Moment::Step, 400) {
            return;
        }
        match self.dice.between(0, 4) {
            0 => self.kill_agent(m),
            1 => self.kill_postgres(m),
            2 => self.restart_pod(m, false),
            3 => self.restart_pod(m, true),
            _ => self.cut_off(m, 0, 12_000),
        }
        self.restore_dice(Moment::Step);
    }

    /// Cuts this member off from its peers and the API server. The cut starts after `from` nanoseconds and
    /// lasts up to `most` milliseconds.
    fn cut_off(&mut self, m: usize, from: u64, most: u64) {
        let until = from + self.dice.millis(1_500, most);
        self.later(from, Event::Cut { m });
        self.later(until, Event::Heal(Heal::Cut(m)));
        self.later(from, Event::CutApi { m });
        self.later(until, Event::Heal(Heal::ApiLink(m)));
    }

    fn cut_power(&mut self, m: usize) {
        self.say(|| format!("FAULT pg-{m}: power cut"));
        let delay = self.dice.millis(12_000, 25_000);
        self.kill_pod(m, true);
        self.later(delay, Event::PodStart { m });
    }

    pub(crate) fn on_epoch_committed(&mut self, m: usize) {
        if self.fires_trigger(Moment::Committed, 800) {
            self.cut_power(m);
            self.restore_dice(Moment::Committed);
        }
    }

    /// Called when this member's win took effect, by an election or by force.
    pub(crate) fn on_win(&mut self, m: usize) {
        if self.fires_trigger(Moment::Elected, 900) {
            self.cut_power(m);
            self.restore_dice(Moment::Elected);
        } else if self.fires_trigger(Moment::Won, 800) {
            // Drop all of the API server's responses to the winner for about 2 s, starting with the response
            // to its win. That is how long the agent waits for a response. Then its request times out and it
            // reads the record, just as responses get through again.
            let back = self.dice.millis(1_980, 2_150);
            self.say(|| format!("FAULT pg-{m}: its questions to the API server are not answered"));
            self.api.deaf.insert(m, self.now + back);
            self.later(back, Event::FollowUp { part: FollowUp::ApiBack(m) });
            self.restore_dice(Moment::Won);
        }
    }

    /// Called when this member has renewed its lease. Returns the delay of the answer, if a fault delays it.
    pub(crate) fn on_lease_renewed(&mut self, m: usize) -> Option<u64> {
        if self.fires_trigger(Moment::Renewed, 800) {
            self.say(|| format!("FAULT pg-{m}: Postgres is killed, the answer to its renewal is late"));
            self.kill_postgres(m);
            let late = self.dice.millis(100, 1_500);
            self.later(0, Event::CutApi { m });
            let from = self.dice.millis(60, 400);
            self.cut_off(m, from, 15_000);
            self.restore_dice(Moment::Renewed);
            return Some(late);
        }
        if self.fires_trigger(Moment::Prolonged, 800) {
            let deaf = self.dice.millis(5_000, 8_000);
            self.say(|| {
                format!("FAULT pg-{m}: hears late that it has renewed its lease, and is cut off then")
            });
            self.api.deaf.insert(m, self.now + deaf);
            self.lose_api(m);
            self.later(deaf, Event::Heal(Heal::ApiLink(m)));
            self.restore_dice(Moment::Prolonged);
        }
        if self.fires_trigger(Moment::Forgotten, 800) {
            let when = self.dice.millis(3_000, 4_900);
            self.later(when, Event::FollowUp { part: FollowUp::Forgets(m) });
            self.restore_dice(Moment::Forgotten);
        }
        None
    }

    /// Called when a member learns that it has renewed its lease. If a fault delayed that news, cuts the
    /// member off.
    pub(crate) fn on_late_answer(&mut self, m: usize) {
        if self.api.deaf.remove(&m).is_some() && !self.calm {
            self.cut_off_for_long(m);
        }
    }

    /// Called when an agent has read the record for the first time.
    pub(crate) fn on_first_read(&mut self, m: usize) {
        if self.forgetful == Some(m) && !self.calm {
            self.forgetful = None;
            self.cut_off_for_long(m);
        }
    }

    /// Cuts a member off for longer than a lease lasts.
    fn cut_off_for_long(&mut self, m: usize) {
        let until = self.dice.millis(16_000, 24_000);
        self.cut_off_now(m, until);
    }

    /// Cuts a member off from its peers and the API server for `duration` nanoseconds.
    pub(super) fn cut_off_now(&mut self, m: usize, duration: u64) {
        self.say(|| format!("FAULT pg-{m}: cut off"));
        self.net.isolate(m, false);
        self.lose_api(m);
        self.later(duration, Event::Heal(Heal::Cut(m)));
        self.later(duration, Event::Heal(Heal::ApiLink(m)));
    }

    pub(crate) fn on_electorate_changed(&mut self, m: usize, widened: bool) {
        if let Some(joined) = self.newcomer().filter(|_| widened)
            && self.fires_trigger(Moment::Joined, 1000)
        {
            let soon = self.dice.millis(20, 400);
            self.later(soon, Event::FollowUp { part: FollowUp::Node(joined) });
            self.restore_dice(Moment::Joined);
            return;
        }
        if let Some(joined) = self.newcomer().filter(|_| widened)
            && self.fires_trigger(Moment::Unkept, 1000)
        {
            self.delay_keeping(m, joined);
            self.restore_dice(Moment::Unkept);
            return;
        }
        if widened && self.fires_trigger(Moment::Turned, 1000) {
            self.slow_names.insert(m);
            self.toggle_acks();
            let soon = self.dice.millis(5, 250);
            self.deliver_settings_soon(m, soon);
            self.restore_dice(Moment::Turned);
            return;
        }
        let moment = if widened { Moment::Widened } else { Moment::Narrowed };
        if !self.fires_trigger(moment, 800) {
            return;
        }
        if widened {
            let stalls = self.dice.millis(2_000, 5_000);
            self.say(|| format!("FAULT pg-{m}: what it keeps of the record is written late"));
            let agent = self.pod_mut(m).and_then(|pod| pod.agent.as_mut());
            if let Some(agent) = agent.filter(|agent| !agent.keeping) {
                agent.keeping = true;
                let life = agent.life;
                self.later(stalls, Event::Kept { m, agent: life });
                let dice = Dice::new(self.dice.number());
                self.triggers.insert(Moment::Narrowed, Trigger { left: 1, dice });
            }
        } else {
            let when = self.dice.millis(1, 400);
            self.later(when, Event::FollowUp { part: FollowUp::Agent(m) });
        }
        self.restore_dice(moment);
    }

    fn newcomer(&self) -> Option<usize> {
        let (newest, others) = self.api.record.electorates.split_last()?;
        let new = newest.members.iter().find(|id| others.iter().all(|other| !other.members.contains(*id)))?;
        self.members.iter().position(|member| !member.zombie && member.id() == *new)
    }

    pub(crate) fn follow_up(&mut self, part: FollowUp) {
        if self.calm {
            return;
        }
        match part {
            FollowUp::Behind => self.freeze_view_of_operators(),
            FollowUp::Node(m) => self.lose_node(m),
            FollowUp::Deleted => {
                self.lose_record(Hidden::Missing);
                self.wake_operators();
            }
            FollowUp::Agent(m) => {
                self.kill_agent(m);
                self.cut_api(m);
            }
            FollowUp::ApiBack(m) => {
                self.api.down = false;
                self.api.deaf.remove(&m);
                let agent = self.pod_mut(m).and_then(|pod| pod.agent.as_mut());
                if let Some(agent) = agent {
                    agent.asked = 0;
                }
                self.wake_agent(m);
            }
            FollowUp::Forgets(m) => {
                // Restart the agent before the supervisor kills PostgreSQL for lack of an agent.
                let (delay, gone) = (self.dice.millis(1_000, 1_900), self.dice.permille(500));
                self.forgetful = Some(m);
                self.kill_agent_for(m, delay);
                if gone {
                    self.kill_postgres(m);
                }
            }
            FollowUp::Dies(m) => self.cut_power(m),
            FollowUp::OneIsHeard(leader, joined) => self.isolate_with_new_standby(leader, joined),
            FollowUp::Forgotten(leader, joined) => self.forget_widened_record(leader, joined),
            FollowUp::Leader => {
                if let Some(leader) = self.leader().filter(|leader| *leader < self.member_count()) {
                    self.cut_power(leader);
                }
            }
            FollowUp::TwoLeft(left, less) => {
                self.say(|| format!("FAULT only pg-{left} and pg-{less} are left"));
                for m in (0..self.member_count()).filter(|m| *m != left && *m != less) {
                    let until = self.dice.millis(25_000, 40_000);
                    self.kill_pod(m, true);
                    self.later(until, Event::PodStart { m });
                }
                let looks = self.dice.millis(100, 2_000);
                self.later(looks, Event::Asked { m: left });
            }
        }
    }

    /// Called right after a write of the record. Returns the delay of the response, if a fault delays it.
    pub(crate) fn on_record_written(&mut self, m: usize, purpose: Purpose) -> Option<u64> {
        let often = match purpose {
            Purpose::Win | Purpose::Force | Purpose::CommitUpgrade => 800,
            Purpose::LeadOn | Purpose::Widen | Purpose::Narrow => 200,
            _ => 50,
        };
        if !self.fires_trigger(Moment::Deleted, often) {
            return None;
        }
        // Delete the record at once, or after some members have seen the write.
        let soon = if self.dice.permille(600) { 0 } else { self.dice.millis(1, 300) };
        self.later(soon, Event::FollowUp { part: FollowUp::Deleted });
        let late = self.dice.millis(20, 1_950);
        let answered = match self.dice.between(0, 5) {
            0 => {
                let lost = self.dice.millis(1_000, 4_000);
                self.api.deaf.insert(m, self.now + lost);
                None
            }
            1 => {
                let when = self.dice.millis(0, 50);
                self.later(when, Event::FollowUp { part: FollowUp::Agent(m) });
                None
            }
            2 => None,
            _ => Some(late),
        };
        self.restore_dice(Moment::Deleted);
        answered
    }

    /// Called when member `m` has sealed itself. Continues two faults:
    /// - If the lease renewals were hidden from `m`, the leader is cut off now.
    /// - If the response to `m`'s win is being dropped, the API server goes down until `FollowUp::ApiBack`. A
    ///   winner seals itself when it gives up on that response, and its seal lets the others elect again. The
    ///   outage keeps them from winning before `m` gets responses again.
    pub(crate) fn on_seal(&mut self, m: usize) {
        if self.blind == Some(m) && !self.calm {
            self.blind = None;
            self.net.set_api(m, true);
            if let Some(leader) = self.leader().filter(|leader| *leader != m) {
                self.cut_off(leader, 0, 15_000);
            }
            return;
        }
        let quorum = self.settings.mode == DurabilityMode::Quorum;
        if quorum && self.is_deaf(m) && !self.api.down {
            self.say(|| "FAULT the API server is down".to_owned());
            self.api.down = true;
        }
    }

    pub(crate) fn is_deaf(&self, m: usize) -> bool {
        self.api.deaf.get(&m).is_some_and(|until| *until > self.now)
    }

    pub(crate) fn lose_api(&mut self, m: usize) {
        self.say(|| format!("FAULT pg-{m}: cut off from the API server"));
        self.net.set_api(m, false);
    }
}

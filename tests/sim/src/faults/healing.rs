//! Ends individual faults. Also ends all faults at once when the fault phase of a simulation is over.

use crate::api_server::Hidden;
use crate::dice::{MS, SECOND};
use crate::event::Event;
use crate::lost_record::REBUILD_DEADLINE;
use crate::member::PostgresState;
use crate::world::World;

#[derive(Debug, Clone, Copy)]
pub enum Heal {
    Network,
    Api,
    ApiLink(usize),
    Leaving(usize),
    /// The kubelet checks whether a terminating pod has ended.
    Terminated(usize, u64),
    Cut(usize),
    Zombie(usize),
    Electable(usize),
    Paused,
    /// A human withdraws a forced promotion.
    Forced,
    /// A human restores the record.
    Record,
    /// The operator's deadline for restoring a lost record has passed. If the record is still missing, a
    /// human restores it.
    RecordIsBack,
    /// If the recorded leader's life has ended, a human marks it as stopped in the record.
    Attest,
    /// The operator is back to a single process of the current version.
    Operators,
    /// `synchronous_commit` gets its usual value back.
    SynchronousCommit,
    /// A human repairs the mix-up in which two members got each other's volume.
    Volumes,
    Node(usize),
}

impl World {
    pub(crate) fn heal(&mut self, heal: Heal) {
        match heal {
            Heal::Network => {
                self.say(|| "healed: the network".to_owned());
                self.net.mend();
            }
            Heal::Api => self.api.down = false,
            Heal::ApiLink(m) => self.net.set_api(m, true),
            Heal::Leaving(m) => {
                if let Some(name) = self.members.get(m).map(|member| member.name.clone()) {
                    self.settings.leaving.remove(&name);
                    self.publish_settings();
                }
            }
            Heal::Electable(m) => {
                if let Some(name) = self.members.get(m).map(|member| member.name.clone()) {
                    if self.is_active(m) {
                        self.settings.electable.insert(name);
                    } else {
                        self.settings.electable.remove(&name);
                    }
                    self.publish_settings();
                }
            }
            Heal::Cut(m) => {
                self.say(|| format!("healed: pg-{m} is no longer cut off"));
                self.net.isolate(m, true);
            }
            Heal::Zombie(z) => self.end_zombie(z),
            Heal::Paused => {
                self.settings.paused = false;
                self.publish_settings();
            }
            Heal::Forced => {
                self.settings.forced = None;
                self.publish_settings();
            }
            Heal::Record if self.calm && self.api.hidden == Some(Hidden::Missing) => {}
            Heal::RecordIsBack => self.check_record_restored(),
            Heal::Record => self.mend_record(),
            Heal::Attest => self.attest(),
            Heal::Operators => self.restart_operator(),
            Heal::SynchronousCommit => self.weak_commits = self.weak_usually,
            Heal::Node(m) => self.node_returns(m),
            Heal::Volumes => self.sort_out_volumes(),
            Heal::Terminated(m, boot) => {
                let now = self.now;
                let Some(member) = self.members.get(m) else { return };
                let Some(pod) = member.pod.as_ref().filter(|pod| pod.boot.0 == boot) else { return };
                let down = matches!(pod.state, PostgresState::Down);
                let over = now.saturating_sub(pod.beat) > 30 * SECOND;
                // The kubelet ends the pod when PID 1 exits. In this model, PID 1 exits at a random time
                // after PostgreSQL has stopped.
                if (down && self.dice.permille(150)) || over {
                    if !self.loses_claim(m) {
                        self.restart_pod(m, false);
                    }
                } else {
                    self.later(500 * MS, Event::Heal(Heal::Terminated(m, boot)));
                }
            }
        }
    }

    pub(crate) fn calm_down(&mut self) {
        self.say(|| "CALM".to_owned());
        self.calm = true;
        self.triggers.clear();
        self.slow_names.clear();
        self.api.deaf.clear();
        self.later(20 * SECOND, Event::Heal(Heal::Attest));
        self.net.heal();
        self.api.down = false;
        self.api.make_reliable();
        if self.api.hidden == Some(Hidden::Missing) && self.operators.is_some() {
            self.later(REBUILD_DEADLINE, Event::Heal(Heal::RecordIsBack));
        } else {
            self.mend_record();
        }
        self.settings.leaving.clear();
        self.settings.paused = false;
        self.settings.forced = None;
        self.settings.switchover = None;
        self.settings.electable =
            self.active_members().filter(|(_, it)| !it.zombie).map(|(_, it)| it.name.clone()).collect();
        self.calm_pools();
        for z in self.member_count()..self.members.len() {
            self.end_zombie(z);
        }
        self.weak_commits = self.weak_usually;
        self.sort_out_volumes();
        self.restart_operator();
        self.publish_settings();
        for m in 0..self.member_count() {
            let Some(member) = self.members.get_mut(m) else { continue };
            member.full_until = 0;
            member.unanswered_until = 0;
            member.node_gone = None;
            // Start only the missing pods. Frozen processes resume when their `Event::Thaw` is due.
            if member.pod.is_none() {
                self.later(SECOND, Event::PodStart { m });
            }
        }
    }
}

//! Models the pod labels `role=master` and `role=replica`. They are only informational: neither routing nor
//! any decision uses them (K18).
//!
//! Once the write route (the Service `pgwrite`) points at the leader, the leader's agent fixes wrong labels
//! one at a time (L1).

use ha::Boot;

use crate::api_server::{AgentRequest, Response};
use crate::member::ShortAct;
use crate::world::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Master,
    Replica,
}

impl World {
    fn pod_of(&self, m: usize) -> Option<Boot> {
        self.members.get(m).filter(|member| !member.zombie)?.pod.as_ref().map(|pod| pod.boot)
    }

    /// The first pod with a wrong label, and the role that it should have. The leader's pod comes first.
    pub(crate) fn wrong_label(&self, leader: usize) -> Option<(Boot, Role)> {
        let own = [(leader, Role::Master)].into_iter();
        let others = (0..self.member_count()).filter(|m| *m != leader).map(|m| (m, Role::Replica));
        own.chain(others).find_map(|(m, role)| {
            let boot = self.pod_of(m)?;
            (self.api.labels.get(&boot) != Some(&role)).then_some((boot, role))
        })
    }

    /// Fixes one wrong label, if member `m` leads, its gate is open, and the write route points at `m`.
    pub(crate) fn label_next_pod(&mut self, m: usize, life: u64) {
        let Some(member) = self.members.get(m) else { return };
        let open = member.has_open_gate();
        let Some(pod) = member.pod.as_ref().filter(|_| open) else { return };
        let Some(agent) = pod.agent.as_ref().filter(|agent| agent.life == life) else { return };
        let leads = agent.known.as_ref().is_some_and(|known| {
            let epoch = known.record.epoch;
            known.record.leader.as_ref().is_some_and(|leader| leader.boot == pod.boot)
                && agent.route == Some(Some((epoch, pod.boot)))
        });
        if !leads || agent.doing.contains(&ShortAct::Label) {
            return;
        }
        // Do not label pods in a scripted scenario that starts no operator. There, label requests would serve
        // no purpose, but would still draw from the simulator's random numbers.
        if self.operators.is_none() {
            return;
        }
        let Some((boot, role)) = self.wrong_label(m) else { return };
        if let Some(agent) = self.agent_mut(m, life) {
            agent.doing.insert(ShortAct::Label);
        }
        self.send_request(m, life, AgentRequest::Label { boot, role });
    }

    /// The API server labels the pod that `boot` identifies, if that pod still exists.
    pub(crate) fn apply_label(&mut self, boot: Boot, role: Role) -> Response {
        if (0..self.member_count()).any(|m| self.pod_of(m) == Some(boot)) {
            self.api.labels.insert(boot, role);
        }
        Response::Labelled
    }

    pub(crate) fn damage_labels(&mut self, m: usize) {
        if self.dice.permille(400) {
            self.say(|| "FAULT somebody strips the labels of all pods".to_owned());
            self.api.labels.clear();
        } else if let Some(boot) = self.pod_of(m) {
            self.say(|| format!("FAULT pg-{m}: somebody labels its pod as the other role"));
            let other = match self.api.labels.get(&boot) {
                Some(Role::Master) => Role::Replica,
                _ => Role::Master,
            };
            self.api.labels.insert(boot, other);
        }
    }
}

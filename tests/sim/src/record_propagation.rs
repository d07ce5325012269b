//! Models how members learn of the record through watches and reads, and store it in their promise.
//!
//! A watch may lag or skip events. Once a read has shown that the record is gone, a watch event only triggers
//! another read. Storing the record can be slow too, and an agent that restarts meanwhile knows only an older
//! record. This matters because a deleted record is restored from what the members know.

use std::rc::Rc;

use crate::api_server::Hidden;
use crate::event::Event;
use crate::member::{Member, SeenRecord};
use crate::world::World;

impl World {
    pub(crate) fn send_watch_events(&mut self) {
        let record = Rc::new(self.api.record.clone());
        let version = self.api.version;
        for m in 0..self.members.len() {
            let late = self.dice.permille(50 + self.api.lags);
            if late && self.api.lags > 0 && self.dice.permille(500) {
                // Drop the event. Only a later read or event reveals the change.
                continue;
            }
            let most = if self.api.lags > 0 { 20_000 } else { 4_000 };
            let delay = if late { self.dice.millis(500, most) } else { self.dice.millis(2, 60) };
            let Some(agent) = self.members.get(m).and_then(Member::agent_life) else { continue };
            if self.net.reaches_api(m) {
                self.later(delay, Event::Watch { m, agent, record: record.clone(), version });
            }
        }
    }

    pub(crate) fn receive_watch_event(&mut self, m: usize, life: u64, record: &ha::Record, version: u64) {
        let (now, hidden) = (self.now, self.api.hidden.is_some());
        let Some(member) = self.members.get_mut(m) else { return };
        let clock = member.clock(now);
        let Some(agent) = member.agent_mut(life) else { return };
        if hidden || agent.hidden.is_some() {
            // The record is missing or tampered with. Ignore the event's content and read the record.
            agent.asked = 0;
            self.wake_agent(m);
            return;
        }
        match &mut agent.known {
            Some(known) if known.version < version => {
                let confirmed_at = known.confirmed_at;
                *known = SeenRecord { record: record.clone(), version, confirmed_at, changed_at: clock };
                self.keep_record(m, record);
                self.wake_agent(m);
            }
            _ => {}
        }
    }

    /// Writes `record` to the member's promise, which keeps the newest record that the member has seen (§2).
    fn keep_record(&mut self, m: usize, record: &ha::Record) {
        let now = self.now;
        // Sometimes a slow disk delays the write. If the agent still runs after the delay, `finish_keeping`
        // writes the newest record that the agent knows by then.
        let stalls = !self.calm && self.dice.permille(60);
        let until = if stalls { self.dice.millis(500, 4_000) } else { 0 };
        let agent = self.pod_mut(m).and_then(|pod| pod.agent.as_mut());
        if let Some(agent) = agent {
            if agent.keeping {
                return;
            }
            agent.keeping = stalls;
            if stalls {
                let life = agent.life;
                self.later(until, Event::Kept { m, agent: life });
                return;
            }
        }
        if let Some(member) = self.members.get_mut(m).filter(|member| member.full_until <= now) {
            member.keep_record(record);
        }
    }

    pub(crate) fn finish_keeping(&mut self, m: usize, life: u64) {
        let Some(agent) = self.agent_mut(m, life) else { return };
        agent.keeping = false;
        let mut known = agent.known.as_ref().map(|known| known.record.clone());
        if agent.hidden == Some(Hidden::Missing) {
            // The record has been deleted. Store the copy that the agent offers to the operator for restoring
            // it: the newest record that the agent knew at its last decision.
            known = agent.kept.as_ref().and_then(|(_, kept)| kept.record.clone());
        }
        if let Some(known) = known {
            self.keep_record(m, &known);
        }
    }

    pub(crate) fn learn_record(&mut self, m: usize, life: u64, record: &ha::Record, version: u64, sent: u64) {
        let now = self.now;
        let Some(member) = self.members.get_mut(m) else { return };
        let (clock, confirmed_at) = (member.clock(now), member.clock(sent));
        let Some(agent) = member.agent_mut(life) else { return };
        let first = agent.known.is_none();
        match &mut agent.known {
            Some(known) if known.version > version => {}
            Some(known) if known.version == version => {
                known.confirmed_at = known.confirmed_at.max(confirmed_at);
            }
            known => {
                *known =
                    Some(SeenRecord { record: record.clone(), version, confirmed_at, changed_at: clock });
                self.keep_record(m, record);
                self.wake_agent(m);
            }
        }
        if first {
            self.on_first_read(m);
        }
    }
}

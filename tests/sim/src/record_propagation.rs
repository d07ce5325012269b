//! How members learn of the record: by watches and reads. Each keeps the newest record beside its promise.
//!
//! A watch may lag, skip events, and deliver late. When a read shows that the record is gone, later watch
//! events are not believed. A slow disk delays what a member keeps, and what it keeps decides what it knows of
//! a lost record.

use std::rc::Rc;

use crate::api_server::Hidden;
use crate::event::Event;
use crate::member::{Known, Member};
use crate::world::World;

impl World {
    /// Sends the new record to every watch, soon or late.
    pub(crate) fn send_watch_events(&mut self) {
        let record = Rc::new(self.api.record.clone());
        let version = self.api.version;
        for m in 0..self.members.len() {
            let late = self.dice.permille(50 + self.api.lags);
            if late && self.api.lags > 0 && self.dice.permille(500) {
                // A gap: only a later read or a later event shows it.
                continue;
            }
            let most = if self.api.lags > 0 { 20_000 } else { 4_000 };
            let delay = if late { self.dice.millis(500, most) } else { self.dice.millis(2, 60) };
            let Some(agent) = self.members.get(m).and_then(Member::agent_life) else { continue };
            if self.net.api.get(m).copied().unwrap_or(false) {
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
            // The watch only says that something changed. A fresh read shows what.
            agent.asked = 0;
            self.wake_agent(m);
            return;
        }
        match &mut agent.known {
            Some(known) if known.version < version => {
                let confirmed_at = known.confirmed_at;
                *known = Known { record: record.clone(), version, confirmed_at, changed_at: clock };
                self.keep_record(m, record);
                self.wake_agent(m);
            }
            _ => {}
        }
    }

    /// Keeps the newest record that the member saw beside its promise (§2).
    fn keep_record(&mut self, m: usize, record: &ha::Record) {
        let now = self.now;
        // A slow disk delays the write. If the agent still runs by then, it writes its newest record.
        let stalls = !self.calm && self.dice.permille(60);
        let until = if stalls { self.dice.millis(500, 4_000) } else { 0 };
        let agent = self.members.get_mut(m).and_then(|member| member.pod.as_mut()?.agent.as_mut());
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
        let Some(member) = self.members.get_mut(m).filter(|member| member.full_until <= now) else { return };
        let (id, boot) = (member.id(), member.pod.as_ref().map(|pod| pod.boot));
        if let Some(boot) = boot {
            member.promise.keep(record, &id, boot);
        }
    }

    /// A slow disk can write now.
    pub(crate) fn finish_keeping(&mut self, m: usize, life: u64) {
        let Some(agent) = self.members.get_mut(m).and_then(|member| member.agent_mut(life)) else { return };
        agent.keeping = false;
        let mut known = agent.known.as_ref().map(|known| known.record.clone());
        if agent.hidden == Some(Hidden::Missing) {
            // When a read found the record missing, the agent dropped every record that no turn had seen.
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
                *known = Some(Known { record: record.clone(), version, confirmed_at, changed_at: clock });
                self.keep_record(m, record);
                self.wake_agent(m);
            }
        }
        if first {
            self.on_first_read(m);
        }
    }
}

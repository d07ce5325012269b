//! Applies a step to the model's state: the effects of the agents' actions, of PostgreSQL, and of crashes.

use std::sync::Arc;

use crate::action::{ModelAction, SwapKind};
use crate::log::ModelWalRecord;
use crate::member_index::MemberIndex;
use crate::record::{ModelRecord, Quorum};
use crate::state::{ModelPrimary, ModelServer, ModelState, ModelStream, Token, Violation};
use crate::step::{ModelStep, ProtocolModel};

impl ModelState {
    pub(crate) fn apply_step(&mut self, protocol: &ProtocolModel, step: &ModelStep) {
        let world = protocol.bound.world;
        match *step {
            ModelStep::Does(who, ref act) => self.carry_out(protocol, who, act),
            ModelStep::Upgrade(who, ref event) => self.apply_upgrade_event(who, event),
            ModelStep::Answer(who) => self.deliver_swap_answer(who),
            ModelStep::Read(who) => self.members.of_mut(who).known = self.newest(),
            ModelStep::Connect(who) => self.connect(who),
            ModelStep::Receive(who) => self.receive(who),
            ModelStep::Reply(who) => {
                let Some(stream) = &mut self.members.of_mut(who).stream else { return };
                stream.replied = stream.flushed;
                let primary = stream.from;
                self.acknowledge(primary);
            }
            ModelStep::Disconnect(who) => self.members.of_mut(who).stream = None,
            ModelStep::NamesInForce(who) => {
                let since = self.members.of(who).log.end();
                let Some(primary) = self.members.of_mut(who).primary_mut() else { return };
                if let Some(names) = primary.next.take() {
                    (primary.names, primary.since) = (names, since);
                }
                self.acknowledge(who);
            }
            ModelStep::Promoted(who) => self.finish_promotion(who),
            ModelStep::Write(who) => {
                self.spent.writes += 1;
                let timeline = self.members.of(who).log.timeline();
                self.write(who, timeline);
                self.acknowledge(who);
            }
            ModelStep::PostgresDies(who) => {
                self.spent.crashes += 1;
                self.kill(who);
            }
            ModelStep::PromotionDies(who) => {
                self.spent.crashes += 1;
                if let ModelServer::Promoting { timeline, .. } = self.members.of(who).server {
                    self.claim_timeline(timeline);
                    self.write(who, timeline);
                }
                self.kill(who);
                self.members.of_mut(who).was_standby = true;
            }
            ModelStep::AgentDies(who) => {
                self.spent.crashes += 1;
                self.clear_agent_memory(who);
            }
            ModelStep::LosesWal(who, end) => {
                self.apply_step(protocol, &ModelStep::PodDies(who));
                let member = self.members.of_mut(who);
                member.log = member.log.prefix(end);
                (member.control, member.unproven) = (member.control.min(member.log.timeline()), true);
            }
            ModelStep::PodDies(who) => {
                self.spent.crashes += 1;
                self.kill(who);
                self.clear_agent_memory(who);
                let member = self.members.of_mut(who);
                member.boot += 1;
                if !world.seal_durable {
                    member.sealed = 0;
                }
            }
        }
    }

    pub(crate) fn note_proof(&mut self, who: MemberIndex) {
        let member = self.members.of(who);
        let has_caught_up =
            member.stream.is_some_and(|it| it.open && it.flushed >= self.members.of(it.from).log.end());
        if has_caught_up
            || self.record_at(member.known).is_some_and(|known| known.names_life(who, member.boot))
        {
            self.members.of_mut(who).unproven = false;
        }
    }

    pub(crate) fn clear_agent_memory(&mut self, who: MemberIndex) {
        let member = self.members.of_mut(who);
        member.known = None;
        member.unanswered = None;
        member.token = None;
        member.to_rewind = None;
        member.upgrade.clear_agent_memory();
    }

    /// Ends all processes of the member's PostgreSQL server. Its log stays.
    pub(crate) fn kill(&mut self, who: MemberIndex) {
        for standby in MemberIndex::ALL {
            let member = self.members.of_mut(standby);
            if member.stream.is_some_and(|stream| stream.from == who) {
                member.stream = None;
            }
        }
        self.close_stream(who);
        let member = self.members.of_mut(who);
        member.was_standby = !matches!(member.server, ModelServer::Primary(_));
        member.clean = false;
        member.server = ModelServer::Down;
    }

    /// Closes the standby's end of its stream. The primary does not notice yet.
    fn close_stream(&mut self, who: MemberIndex) {
        if let Some(stream) = &mut self.members.of_mut(who).stream {
            stream.open = false;
        }
    }

    pub(crate) fn write(&mut self, who: MemberIndex, timeline: u8) {
        let entry = ModelWalRecord { id: self.free_id(), timeline };
        if !self.members.of_mut(who).log.push(entry) {
            self.report_violation(Violation::Capacity);
        }
    }

    pub(crate) fn write_record(&mut self, who: MemberIndex, record: &Arc<ModelRecord>, why: SwapKind) {
        let Some(old) = self.record().cloned() else { return };
        if record.epoch == old.epoch && record.newest() != old.newest() {
            self.spent.changes += 1;
        }
        if why == SwapKind::CommitUpgrade {
            self.timelines = 1 << 1;
        }
        self.records.push(record.clone());
        self.delayed = None;
        self.check_swap(who, &old, record, why);
    }

    fn deliver_swap_answer(&mut self, who: MemberIndex) {
        let member = self.members.of_mut(who);
        let Some(number) = member.unanswered.take() else { return };
        member.known = member.known.max(Some(number));
        let Some(record) = self.records.get(usize::from(number)) else { return };
        let token = Token { epoch: record.epoch, timeline: record.timeline };
        let member = self.members.of_mut(who);
        if member.token.is_none_or(|old| old.epoch <= token.epoch) {
            member.token = Some(token);
        }
    }

    fn connect(&mut self, who: MemberIndex) {
        let member = self.members.of_mut(who);
        let Some(upstream) = member.upstream() else { return };
        let end = member.log.end();
        member.stream = Some(ModelStream { from: upstream.member, flushed: end, replied: end, open: true });
        self.acknowledge(upstream.member);
    }

    fn receive(&mut self, who: MemberIndex) {
        let Some(stream) = self.members.of(who).stream else { return };
        let Some(entry) = self.members.of(stream.from).log.after(stream.flushed) else { return };
        let member = self.members.of_mut(who);
        if !member.log.push(entry) {
            self.report_violation(Violation::Capacity);
            return;
        }
        if let Some(stream) = &mut member.stream {
            stream.flushed += 1;
        }
    }

    fn finish_promotion(&mut self, who: MemberIndex) {
        let ModelServer::Promoting { timeline, names } = self.members.of(who).server else { return };
        self.claim_timeline(timeline);
        self.close_stream(who);
        self.members.of_mut(who).control = timeline;
        self.write(who, timeline);
        self.become_primary(who, names);
    }

    /// Makes the server a primary with a closed gate. The caller must already have appended the first WAL
    /// record that the server writes as a primary.
    fn become_primary(&mut self, who: MemberIndex, names: Quorum) {
        let member = self.members.of_mut(who);
        let first = member.log.end();
        member.server =
            ModelServer::Primary(ModelPrimary { first, names, next: None, since: first, open: false });
    }

    fn carry_out(&mut self, protocol: &ProtocolModel, who: MemberIndex, act: &ModelAction) {
        let world = protocol.bound.world;
        let member = self.members.of_mut(who);
        // Only upgrades rely on an agent that has read nothing yet keeping its stored record.
        let known = member.known.or(member.last_record.filter(|_| protocol.bound.attempts > 0));
        let leading = member.primary().is_some();
        if leading && matches!(act, ModelAction::Swap(..) | ModelAction::SetNames(_) | ModelAction::OpenGate)
        {
            // Mirror `ha::decide`, which drops the fence token once the server runs as a primary.
            member.token = None;
        }
        match act {
            ModelAction::Seal(below) => {
                member.sealed = member.sealed.max(*below);
                if let ModelServer::Standby { upstream } = &mut member.server {
                    *upstream = None;
                }
                if world.seal_stops_stream {
                    self.close_stream(who);
                }
            }
            ModelAction::Swap(record, why) => {
                self.note_begin(who, record, *why);
                self.write_record(who, record, *why);
                self.members.of_mut(who).unanswered = self.newest();
            }
            ModelAction::Promote { epoch, timeline, names } => {
                (member.last_epoch, member.last_timeline, member.last_record) = (*epoch, *timeline, known);
                member.token = None;
                member.server = ModelServer::Promoting { timeline: *timeline, names: *names };
            }
            ModelAction::StartPrimary { epoch, names } => {
                let timeline = member.log.timeline();
                (member.last_epoch, member.last_timeline, member.last_record) = (*epoch, timeline, known);
                member.token = None;
                member.clean = false;
                self.write(who, timeline);
                self.become_primary(who, *names);
            }
            ModelAction::StartStandby => {
                member.clean = false;
                member.was_standby = true;
                member.to_rewind = None;
                member.server = ModelServer::Standby { upstream: None };
            }
            ModelAction::Follow(upstream) => {
                let same = member
                    .upstream()
                    .is_some_and(|old| (old.member, old.boot) == (upstream.member, upstream.boot));
                member.last_epoch = upstream.epoch;
                member.last_record = known;
                member.server = ModelServer::Standby { upstream: Some(*upstream) };
                if !same {
                    self.close_stream(who);
                }
            }
            ModelAction::Stop { fast } => {
                let standby = !leading;
                self.kill(who);
                let epoch = self.record_at(known).map(|record| record.epoch);
                let member = self.members.of_mut(who);
                member.clean = *fast;
                // Treat every clean stop of a standby as a stop for a rewind. A real standby also stops
                // cleanly when its pod terminates, but no pod terminates in the model.
                member.to_rewind = epoch.filter(|_| *fast && standby);
            }
            ModelAction::Rewind(from) | ModelAction::Reclone(from) => {
                let source = *self.members.of(from.member);
                let member = self.members.of_mut(who);
                if matches!(act, ModelAction::Reclone(_)) && member.upgrade.system != source.upgrade.system {
                    member.upgrade.clone_data_of(&source.upgrade);
                    (member.last_timeline, member.last_record) = (source.log.timeline(), known);
                }
                member.log = source.log;
                member.control = source.log.timeline();
                member.clean = false;
                member.to_rewind = None;
            }
            ModelAction::SetNames(names) => {
                if let Some(primary) = member.primary_mut() {
                    primary.next = Some(*names);
                }
                self.acknowledge(who);
            }
            ModelAction::Upgrade(action) => self.carry_out_upgrade(who, *action),
            ModelAction::OpenGate => {
                if let Some(primary) = member.primary_mut() {
                    primary.open = true;
                }
                self.check_gate_opening(who);
            }
        }
    }
}

//! Models how the agent's driver executes each action. Some actions finish at once. Others run in steps, and
//! the agent may crash between two steps. A long-running action blocks all other actions.
//!
//! The parameter `m` is the index of a member. `life` identifies one run of its agent, not of its supervisor.

use ha::{
    Action, Bootstrap, Epoch, FenceToken, Gate, Names, Record, RouteAction, ServerAction, ServerActionKind,
    StopMode, Swap, Timeline,
};

use crate::api_server::AgentRequest;
use crate::dice::MS;
use crate::event::Event;
use crate::member::{Agent, LongAct, Member, Pending, PostgresState, ShortAct};
use crate::world::World;

impl World {
    /// Begins an action, unless the same action is already running or a long-running action blocks the agent.
    pub(crate) fn order_action(&mut self, m: usize, life: u64, action: Action) {
        // Always draw both durations, so that later random numbers do not depend on the type of the action.
        let (quick, slow) = (self.dice.millis(1, 40), self.dice.millis(300, 2500));
        let agent = self.agent_mut(m, life);
        if agent.is_none_or(|agent| agent.busy.is_some()) {
            return;
        }
        match action {
            Action::Swap(swap) => self.request_swap(m, life, swap),
            Action::Route(action) => self.request_route(m, life, action),
            Action::Server(action) => {
                if self.preempt_upgrade_act(m, &action) {
                    self.judge_use_of_directory(m, &action);
                    self.begin_server_action(m, life, action, quick, slow);
                }
            }
        }
    }

    fn request_swap(&mut self, m: usize, life: u64, swap: Swap) {
        let agent = self.agent_mut(m, life);
        if agent.is_none_or(|agent| agent.pending.is_some()) {
            return;
        }
        let id = self.send_request(m, life, AgentRequest::Swap(swap.clone()));
        if let Some(agent) = self.agent_mut(m, life) {
            agent.pending = Some(Pending { id, swap });
        }
    }

    fn request_route(&mut self, m: usize, life: u64, action: RouteAction) {
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(boot) = member.boot() else { return };
        let Some(agent) = member.agent_mut(life) else { return };
        let request = match action {
            RouteAction::Publish { epoch } => {
                if !agent.doing.insert(ShortAct::Publish) {
                    return;
                }
                AgentRequest::Publish { epoch, boot }
            }
            RouteAction::Retract => AgentRequest::Retract { boot },
        };
        self.send_request(m, life, request);
    }

    /// `quick` and `slow` are the durations of a short and a long action.
    fn begin_server_action(&mut self, m: usize, life: u64, action: ServerAction, quick: u64, slow: u64) {
        let Some(member) = self.members.get_mut(m) else { return };
        let down = member.pod.as_ref().is_some_and(|pod| matches!(pod.state, PostgresState::Down));
        let short = ShortAct::Server(action.kind());
        let is_kill = action == ServerAction::Stop { mode: StopMode::Immediate };
        if member.agent_mut(life).is_none_or(|agent| agent.doing.contains(&short) && !is_kill) {
            return;
        }
        // Only an immediate stop preempts a clean stop that waits for proxies.
        let waits = |agent: &Agent| agent.doing.contains(&ShortAct::Server(ServerActionKind::Stop));
        if member.agent().is_some_and(waits) && !is_kill {
            return;
        }
        let has_proxied_clients = self.proxy_wait > 0 && member.has_open_gate();
        self.say(|| format!("pg-{m} does {action:?}"));
        match action {
            ServerAction::Initialise => {
                if let Some(member) = self.members.get_mut(m) {
                    member.promise.bootstrap = Bootstrap::Unrecorded;
                    member.promise.system_identifier = Some(quick);
                }
                self.begin_long(m, life, LongAct::Initdb, slow, action);
            }
            ServerAction::Clone { .. } => self.begin_long(m, life, LongAct::Clone, slow, action),
            ServerAction::Stop { mode: StopMode::Immediate } => self.kill_postgres(m),
            ServerAction::Promote { fence, timeline, names } => {
                self.begin_promotion(m, life, &fence, timeline, names, quick);
            }
            ServerAction::Seal { .. }
            | ServerAction::SetNames { .. }
            | ServerAction::HaltDecoding { .. }
            | ServerAction::Prepare { .. }
            | ServerAction::Provision
            | ServerAction::OpenGate
            | ServerAction::Receive { .. }
            | ServerAction::TrimSpool { .. }
            | ServerAction::Follow { .. } => self.begin_short(m, life, action, quick, slow),
            ServerAction::FetchWal { ref from } => {
                if self.begin_fetch(m, from) {
                    self.begin_short(m, life, action, slow, slow);
                }
            }
            // The primary keeps serving while it waits, and then stops whatever has been decided since.
            ServerAction::Stop { mode: StopMode::Fast } if has_proxied_clients => {
                self.begin_short(m, life, action, self.proxy_wait, slow);
            }
            ServerAction::Stop { mode: StopMode::Fast } => {
                if !down {
                    self.set_busy(m, life, LongAct::Stop);
                    self.stop_fast(m);
                }
            }
            ServerAction::StopForUpgrade { .. }
            | ServerAction::Convert { .. }
            | ServerAction::Prove { .. }
            | ServerAction::Link { .. }
            | ServerAction::Revert
            | ServerAction::DiscardConversion
            | ServerAction::Adopt { .. } => self.begin_upgrade_act(m, &action),
            ServerAction::Site { .. } => unreachable!("only the worlds of `sites` have one"),
            // These actions need a stopped server, and do nothing otherwise.
            ServerAction::Rewind { .. }
            | ServerAction::Reclone { .. }
            | ServerAction::ReplaceDamaged { .. }
            | ServerAction::WipeUnrecorded
            | ServerAction::StartStandby
            | ServerAction::StartPrimary { .. }
                if !down => {}
            ServerAction::Rewind { ref from } => {
                self.judge_rewinds(m, from);
                let marks = self.world_rules.mark_rewinding;
                let Some(member) = self.members.get_mut(m) else { return };
                member.promise.rewinding = marks;
                if let Some(data) = &mut member.data {
                    data.torn = true;
                }
                self.begin_long(m, life, LongAct::Rewind, slow, action);
            }
            ServerAction::Reclone { .. } | ServerAction::ReplaceDamaged { .. } => {
                self.prepare_reclone(m, &action);
                self.begin_long(m, life, LongAct::Clone, slow, action);
            }
            ServerAction::WipeUnrecorded => {
                let member = self.members.get(m);
                if member.is_some_and(|member| member.promise.bootstrap == Bootstrap::Unrecorded) {
                    self.wipe_data(m);
                    if let Some(member) = self.members.get_mut(m) {
                        member.promise.system_identifier = None;
                    }
                }
            }
            ServerAction::StartStandby => self.start_postgres(m, None),
            ServerAction::StartPrimary { fence, names } => {
                if self.keep_won(m, &fence, fence.timeline()) {
                    if let Some(member) = self.members.get_mut(m) {
                        member.promise.bootstrap = Bootstrap::Member;
                    }
                    self.start_postgres(m, Some(names));
                }
            }
        }
    }

    fn prepare_reclone(&mut self, m: usize, action: &ServerAction) {
        self.end_receiver(m);
        if self.replay_of(m).is_some() {
            self.count(|counts| &mut counts.shadows_recloned);
        }
        let is_kept =
            matches!(action, ServerAction::ReplaceDamaged { .. }) && self.world_rules.keep_damaged_copy;
        if is_kept || self.stays_until_replaced(m) {
            return;
        }
        if self.upgrades.is_some() {
            self.remove_copy(m);
        } else {
            self.wipe_data(m);
            if let Some(member) = self.members.get_mut(m) {
                member.promise.rewinding = false;
            }
        }
    }

    fn set_busy(&mut self, m: usize, life: u64, act: LongAct) {
        if let Some(agent) = self.agent_mut(m, life) {
            agent.busy = Some(act);
        }
    }

    fn begin_long(&mut self, m: usize, life: u64, act: LongAct, delay: u64, action: ServerAction) {
        self.set_busy(m, life, act);
        self.later(delay, Event::Done { m, agent: life, action: Box::new(action) });
    }

    fn begin_short(&mut self, m: usize, life: u64, action: ServerAction, quick: u64, slow: u64) {
        if let Some(agent) = self.agent_mut(m, life) {
            agent.doing.insert(ShortAct::Server(action.kind()));
            if let ServerAction::SetNames { names } = &action {
                agent.names_ordered = Some(names.clone());
            }
        }
        let sets_names = action.kind() == ServerActionKind::SetNames;
        // On a slow disk, setting `synchronous_standby_names` takes seconds.
        let slow_disk = sets_names && self.slow_names.remove(&m);
        let stalls = slow_disk || (sets_names && !self.calm && self.dice.permille(80));
        let delay = if stalls { slow } else { quick };
        self.later(delay, Event::Done { m, agent: life, action: Box::new(action) });
    }

    fn wipe_data(&mut self, m: usize) {
        self.judge_wiped(m);
        if let Some(member) = self.members.get_mut(m) {
            member.data = None;
            member.promise.bootstrap = Bootstrap::Empty;
        }
    }

    /// Copies the record that names this member as the leader into the member's promise. Returns false if the
    /// agent's newest record no longer matches the fence token.
    fn keep_won(&mut self, m: usize, fence: &FenceToken, timeline: Timeline) -> bool {
        let Some(member) = self.members.get_mut(m) else { return false };
        let Some(pod) = &member.pod else { return false };
        let leads = |record: &&Record| {
            record.epoch == fence.epoch() && record.leader.as_ref().is_some_and(|it| it.boot == pod.boot)
        };
        let Some(record) = member.known_record().filter(leads).cloned() else { return false };
        member.promise.last_epoch = fence.epoch();
        member.promise.last_timeline = timeline;
        member.promise.wrote = Some(timeline);
        member.promise.led.clone_from(&record.leader);
        member.promise.last_record = Some(record);
        true
    }

    fn begin_promotion(
        &mut self,
        m: usize,
        life: u64,
        fence: &FenceToken,
        timeline: Timeline,
        names: Names,
        delay: u64,
    ) {
        if !self.keep_won(m, fence, timeline) {
            return;
        }
        self.set_busy(m, life, LongAct::Promotion);
        self.clear_planted(m);
        self.plant(m, timeline);
        self.later(delay, Event::PromoteStep { m, agent: life, timeline: timeline.0, names });
        self.on_promotion_step(m);
    }

    /// Makes PostgreSQL choose `timeline` at its promotion. PostgreSQL skips timelines that have a history
    /// file. So this writes ("plants") a history file for each timeline that must be skipped (P11).
    pub(crate) fn plant(&mut self, m: usize, timeline: Timeline) {
        let plant = self.world_rules.plant_timelines;
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(data) = &mut member.data else { return };
        let from = data.wal.timeline().0 + 1;
        if plant {
            member.promise.planted = (from..timeline.0).map(Timeline).collect();
            data.planted.extend(from..timeline.0);
        }
    }

    /// Closes the gate and tells PostgreSQL to promote. This is the step after `begin_promotion`.
    pub(crate) fn tell_postgres_to_promote(&mut self, m: usize, life: u64, timeline: u32, names: Names) {
        let close = self.world_rules.close_gate;
        if self.agent_mut(m, life).is_none() || !self.replays_to_elected_end(m, life) {
            return;
        }
        if let Some(data) = self.data_mut(m) {
            // With an open gate, sessions opened on the standby could write after promotion (P21).
            data.gate_open = !close;
        }
        self.promote(m, timeline, names);
        if let Some(agent) = self.agent_mut(m, life) {
            // Send the agent's state to its peers now, so that the standbys can connect to the new primary.
            agent.announced = 0;
        }
        self.wake_agent(m);
    }

    /// Whether the member must keep its old data until a new clone replaces it. This is the case if the data
    /// is intact and the member belongs to an electorate.
    fn stays_until_replaced(&self, m: usize) -> bool {
        let Some(member) = self.members.get(m) else { return false };
        let whole =
            !member.promise.rewinding && member.promise.catching_up.is_none() && member.data.is_some();
        let record = &self.api.record;
        // The driver removes nothing unless the record that it reads names the leader (`ensure_still_leads`).
        let counted =
            record.leader.is_none() || record.electorates.iter().any(|it| it.members.contains(&member.id()));
        whole && counted && self.world_rules.keep_counted_copies
    }

    #[allow(clippy::too_many_lines, reason = "one arm per action")]
    pub(crate) fn finish_action(&mut self, m: usize, life: u64, action: &ServerAction) {
        let (record, disk, now) = (self.id(), self.dice.millis(1, 20), self.now);
        let keeps = self.world_rules.keep_before_names;
        let Some(member) = self.members.get_mut(m) else { return };
        let known = member.known_record().cloned();
        let boot = member.boot();
        let unanswered = member.unanswered_until > now;
        let Some(agent) = member.agent_mut(life) else { return };
        let needs_session = matches!(
            action,
            ServerAction::SetNames { .. }
                | ServerAction::HaltDecoding { .. }
                | ServerAction::Prepare { .. }
                | ServerAction::Provision
                | ServerAction::OpenGate
        );
        let short = ShortAct::Server(action.kind());
        if needs_session && unanswered {
            // PostgreSQL accepts no new session, so the action fails.
            agent.doing.remove(&short);
            return;
        }
        match action {
            ServerAction::Initialise => {
                agent.busy = None;
                let mut data = crate::member::Data { control: 1, clean: true, ..Default::default() };
                data.wal.append(record, 1);
                data.wal.flushed = 1;
                member.data = Some(data);
            }
            ServerAction::Clone { from } | ServerAction::Reclone { from, .. } => {
                agent.busy = None;
                // A shadow's driver looks for a hold once more before it gives up a readable copy.
                let promise = &member.promise;
                let is_readable =
                    member.data.is_some() && !promise.rewinding && promise.catching_up.is_none();
                if !(is_readable && self.is_held(m)) {
                    self.copy_done(m, from, false);
                }
            }
            ServerAction::ReplaceDamaged { from } => {
                agent.busy = None;
                // A successful copy ends the damage, and with it this note.
                member.promise.page_damage.iter_mut().for_each(|damage| damage.clone_failed = true);
                self.copy_done(m, from, false);
            }
            ServerAction::Rewind { from } => {
                agent.busy = None;
                self.copy_done(m, from, true);
            }
            ServerAction::Seal { below } => {
                self.detach(m);
                self.later(disk, Event::SealPromise { m, agent: life, below: below.0 });
                return;
            }
            ServerAction::SetNames { names } => {
                if agent.names_ordered.as_ref() != Some(names) {
                    return;
                }
                agent.doing.remove(&short);
                if keeps {
                    // The standbys in `names` can acknowledge commits from now on. So the record that lists
                    // them must be stored in the promise first. On a full disk, the action fails (§2).
                    if !member.can_write(now) {
                        return;
                    }
                    if let Some(known) = known {
                        member.keep_record(&known);
                    }
                }
                let Some(member) = self.members.get(m) else { return };
                if member.primary().is_some() {
                    self.set_names(m, names.clone());
                }
            }
            ServerAction::HaltDecoding { halt } => {
                if agent.doing.remove(&short)
                    && let Some(primary) = member.primary_mut()
                {
                    (primary.decoding.is_halted, primary.decoding.set_by) = (*halt, Some(life));
                }
            }
            ServerAction::Prepare { members } => {
                agent.doing.remove(&short);
                if let Some(primary) = member.primary_mut() {
                    primary.prepared.extend(members.iter().map(|member| member.incarnation));
                }
            }
            ServerAction::Provision => {
                agent.doing.remove(&short);
                if member.primary().is_some()
                    && let Some(data) = &mut member.data
                {
                    data.provisioned = true;
                }
            }
            ServerAction::OpenGate => {
                agent.doing.remove(&short);
                let allowed = known
                    .as_ref()
                    .is_some_and(|record| record.leader.as_ref().map(|leader| leader.boot) == boot);
                if allowed && let Some(primary) = member.primary_mut() {
                    primary.gate = Gate::Open;
                    if let Some(data) = &mut member.data {
                        data.gate_open = true;
                    }
                    self.block_lost_slot(m);
                    self.say(|| format!("pg-{m} opens its gate"));
                    self.judge_opened(m);
                }
            }
            ServerAction::Follow { upstream } => {
                agent.doing.remove(&short);
                self.clear_planted(m);
                let Some(member) = self.members.get_mut(m) else { return };
                if member.can_write(now)
                    && member.promise.sealed_below <= upstream.epoch
                    && member.promise.last_epoch <= upstream.epoch
                    && member.standby().is_some_and(|standby| standby.promoting.is_none())
                {
                    (member.promise.last_epoch, member.promise.wrote) = (upstream.epoch, None);
                    if let Some(known) = known {
                        member.keep_record(&known);
                    }
                    self.attach(m, upstream);
                }
            }
            ServerAction::FetchWal { from } => {
                // As in the agent, file work goes on when its act is cancelled.
                agent.doing.remove(&short);
                self.place_fetched_wal(m, from);
            }
            ServerAction::Receive { from } => {
                agent.doing.remove(&short);
                self.start_receiver(m, life, from);
            }
            ServerAction::TrimSpool { to } => {
                agent.doing.remove(&short);
                self.trim_spool(m, *to);
            }
            ServerAction::Stop { .. } => {
                if agent.doing.remove(&short) {
                    agent.busy = Some(LongAct::Stop);
                    self.stop_fast(m);
                }
            }
            // These actions finish at once or through their own events.
            ServerAction::WipeUnrecorded
            | ServerAction::StartStandby
            | ServerAction::StartPrimary { .. }
            | ServerAction::Promote { .. }
            | ServerAction::StopForUpgrade { .. }
            | ServerAction::Convert { .. }
            | ServerAction::Prove { .. }
            | ServerAction::Link { .. }
            | ServerAction::Revert
            | ServerAction::DiscardConversion
            | ServerAction::Site { .. }
            | ServerAction::Adopt { .. } => {}
        }
        self.wake_agent(m);
    }

    pub(crate) fn write_seal_promise(&mut self, m: usize, life: u64, below: u64) {
        let standby = self.members.get(m).and_then(Member::standby);
        let receives = standby.is_some_and(|standby| standby.conn.is_some() && standby.upstream.is_none());
        if receives && self.world_rules.seal_stops_stream {
            // The walreceiver is still running. Write the promise only after it has exited.
            self.later(10 * MS, Event::SealPromise { m, agent: life, below });
            return;
        }
        let full = self.members.get(m).is_some_and(|member| member.full_until > self.now);
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(agent) = member.agent_mut(life) else { return };
        agent.doing.remove(&ShortAct::Server(ServerActionKind::Seal));
        if full {
            // The disk is full, so the seal is not stored. `ha::decide` will order the seal again.
            return;
        }
        member.promise.sealed_below = member.promise.sealed_below.max(Epoch(below));
        // If the member has led since its supervisor started, and PostgreSQL has stopped cleanly, note that
        // in the promise. Without the note, a later pod on another node would have to assume that the old
        // primary still runs. That pod's seal would then not count for the terms that the member led (§2).
        let ended = member.data.as_ref().is_some_and(|data| data.clean && !data.was_standby)
            && member.pod.as_ref().is_some_and(|pod| matches!(pod.state, PostgresState::Down));
        let boot = member.boot();
        if let Some(led) = member.promise.led.as_mut().filter(|led| ended && Some(led.boot) == boot) {
            led.stopped = true;
        }
        let late_fetch =
            member.standby_mut().and_then(|it| it.late_fetch.take_if(|from| from.epoch.0 < below));
        if let Some(from) = late_fetch {
            self.place_fetched_wal(m, &from);
        }
        self.on_seal(m);
        let Some(member) = self.members.get(m) else { return };
        let connected = member.standby().is_some_and(|standby| standby.upstream.is_some());
        if connected {
            // The standby has meanwhile been told to follow a primary again. The next `Seal` detaches it.
            self.wake_agent(m);
            return;
        }
        if self.world_rules.measure_end {
            self.measure_end_of_log(m);
        } else if let (Some(pg), Some(standby)) = (member.pg_life(), member.standby()) {
            let upstreams = standby.upstreams;
            self.finish_measuring(m, pg, upstreams);
        }
        self.wake_agent(m);
    }
}

//! Models an agent's requests to the API server: sending them, their effect, and their responses or timeouts.

use ha::{Bootstrap, Purpose, Version};

use crate::api_server::{AgentRequest, Hidden, Response};
use crate::dice::SECOND;
use crate::event::Event;
use crate::member::{Pending, ShortAct};
use crate::replay;
use crate::world::World;

const POLL_INTERVAL: u64 = SECOND;
const API_TIMEOUT: u64 = 2 * SECOND;

impl World {
    pub(crate) fn send_request(&mut self, m: usize, life: u64, request: AgentRequest) -> u64 {
        let id = self.id();
        let mut delay = self.dice.millis(1, 25);
        if self.dice.permille(self.api.late) {
            delay = self.dice.millis(1000, 6000);
        }
        let delay = self.delay_upgrade_swap(m, &request).unwrap_or(delay);
        let sent = self.now;
        let answered = self.net.reaches_api(m) && !self.api.down;
        if answered {
            if self.dice.permille(self.api.repeats) {
                let again = delay + self.dice.millis(1, 400);
                let request = Box::new(request.clone());
                self.later(again, Event::Request { m, agent: life, id, sent, request });
            }
            self.later(delay, Event::Request { m, agent: life, id, sent, request: Box::new(request) });
        }
        self.later(API_TIMEOUT, Event::Timeout { m, agent: life, id });
        id
    }

    pub(super) fn poll_api_server(&mut self, m: usize, life: u64) {
        let now = self.now;
        let Some(agent) = self.agent_mut(m, life) else { return };
        if agent.asked == 0 || now.saturating_sub(agent.asked) >= POLL_INTERVAL {
            agent.asked = now;
            self.send_request(m, life, AgentRequest::Get);
            self.label_next_pod(m, life);
        }
    }

    pub(crate) fn handle_request(&mut self, m: usize, agent: u64, id: u64, sent: u64, request: AgentRequest) {
        // Restoring the API server from a backup restarts it, so earlier requests are lost.
        if self.api.down || sent < self.api.restored_at {
            return;
        }
        if self.dice.permille(self.api.refuses) {
            let delay = self.dice.millis(1, 25);
            self.later(
                delay,
                Event::Response { m, agent, id, sent, response: Box::new(Response::Refused { id }) },
            );
            return;
        }
        let hidden = self.api.hidden;
        let mut late = None;
        let response = match request {
            AgentRequest::Get | AgentRequest::Swap(_) if hidden.is_some() => {
                Response::Hidden(hidden.unwrap_or(Hidden::Missing))
            }
            AgentRequest::Get => Response::State {
                record: self.api.record.clone(),
                version: self.api.version,
                route: self.api.route,
            },
            AgentRequest::Swap(swap) => {
                let mut expected = swap.expect == self.api.name(self.api.version);
                if !self.world_rules.snapshot_version {
                    // Simulate a bug (patroni#3718). The agent sends the newest version of the record that it
                    // has read, instead of the version on which it based its decision.
                    let known = self
                        .agent_mut(m, agent)
                        .and_then(|agent| agent.known.as_ref())
                        .map(|known| known.version);
                    expected |= known == Some(self.api.version);
                }
                if expected || !self.world_rules.compare_and_swap {
                    self.judge_swapped(m, &swap);
                    let old = std::mem::replace(&mut self.api.record, (*swap.record).clone());
                    self.api.backups.push((old, self.api.version));
                    self.api.version += 1;
                    late = self.on_record_written(m, swap.purpose);
                    match swap.purpose {
                        Purpose::Win | Purpose::Force => self.on_win(m),
                        Purpose::CommitEpoch => self.on_epoch_committed(m),
                        Purpose::Widen => self.on_electorate_changed(m, true),
                        Purpose::Narrow => self.on_electorate_changed(m, false),
                        Purpose::Renew | Purpose::Site => late = late.or(self.on_lease_renewed(m)),
                        Purpose::CommitUpgrade => self.on_upgrade_committed(m),
                        Purpose::BeginUpgrade | Purpose::LeadOn => {
                            self.on_upgrade_step(m);
                        }
                        Purpose::Bootstrap | Purpose::Handover => {}
                    }
                    self.send_watch_events();
                    Response::Swapped { swap, version: self.api.version }
                } else {
                    Response::Conflict { record: self.api.record.clone(), version: self.api.version }
                }
            }
            AgentRequest::Publish { epoch, boot } => {
                let guarded = self.api.route.is_none_or(|(known, _)| known <= epoch);
                if guarded || !self.world_rules.route_guard {
                    self.judge_published(epoch);
                    self.api.route = Some((epoch, boot));
                }
                Response::Route { route: self.api.route }
            }
            AgentRequest::Retract { boot } => {
                // The route is the EndpointSlice of `pgwrite`. Emptying it keeps its epoch, so that a leader
                // of an older epoch still cannot overwrite it (S5).
                if let Some((epoch, _)) = self.api.route.filter(|(_, known)| *known == boot) {
                    self.api.route = Some((epoch, ha::Boot(0)));
                }
                Response::Route { route: self.api.route }
            }
            AgentRequest::Label { boot, role } => self.apply_label(boot, role),
        };
        let delay = late.unwrap_or(self.dice.millis(1, 25));
        let reached = self.net.reaches_api(m) && !self.is_deaf(m);
        if reached && !self.dice.permille(self.api.lost_answers) {
            self.later(delay, Event::Response { m, agent, id, sent, response: Box::new(response) });
        }
    }

    pub(crate) fn handle_response(&mut self, m: usize, life: u64, id: u64, sent: u64, response: Response) {
        let name = match &response {
            Response::State { version, .. } | Response::Swapped { version, .. } => self.api.name(*version),
            _ => Version(String::new()),
        };
        let Some(agent) = self.agent_mut(m, life) else { return };
        match response {
            Response::Hidden(why) => {
                agent.hidden = Some(why);
                agent.hidden_by = agent.hidden_by.max(id);
                // Without a record, the agent cannot learn whether a pending swap succeeded. Drop the swap,
                // as the real driver does.
                agent.pending =
                    agent.pending.take().filter(|pending| pending.id != id && pending.id != Pending::UNKNOWN);
            }
            // Ignore this outdated response: a later request has already found no readable record.
            Response::State { .. } if id < agent.hidden_by => {}
            Response::Refused { id } => {
                agent.doing.remove(&ShortAct::Publish);
                agent.doing.remove(&ShortAct::Label);
                agent.lose_outcome_of(id);
            }
            Response::State { record, version, route } => {
                agent.hidden = None;
                agent.route = Some(route);
                // A swap with an unknown outcome succeeded if a new version holds the swap's record.
                let resolved = agent.pending.as_ref().is_some_and(|pending| pending.id == Pending::UNKNOWN);
                if resolved && let Some(pending) = agent.pending.take() {
                    let ours = *pending.swap.record == record && pending.swap.expect != name;
                    if ours {
                        self.take_won_swap(m, life, pending.swap, name);
                    }
                }
                self.learn_record(m, life, &record, version, sent);
            }
            Response::Swapped { swap, version } => {
                if agent.pending.as_ref().is_some_and(|pending| pending.id == id) {
                    agent.pending = None;
                    agent.hidden = None;
                    let record = (*swap.record).clone();
                    self.take_won_swap(m, life, swap, name);
                    self.learn_record(m, life, &record, version, sent);
                }
            }
            Response::Conflict { record, version } => {
                // The request may have been delivered twice, so the swap may conflict with its own write.
                // Treat the outcome as unknown until the next read (§2).
                agent.lose_outcome_of(id);
                self.learn_record(m, life, &record, version, sent);
            }
            Response::Route { route } => {
                agent.route = Some(route);
                agent.doing.remove(&ShortAct::Publish);
            }
            Response::Labelled => {
                agent.doing.remove(&ShortAct::Label);
            }
        }
        self.wake_agent(m);
    }

    fn take_won_swap(&mut self, m: usize, life: u64, swap: ha::Swap, version: Version) {
        let bootstrap = swap.purpose == Purpose::Bootstrap;
        if swap.purpose == Purpose::Renew {
            self.on_late_answer(m);
        }
        self.say(|| format!("pg-{m} knows that its {:?} was won", swap.purpose));
        self.judge_heard(m, &swap);
        let Some(member) = self.members.get_mut(m) else { return };
        if bootstrap {
            member.promise.bootstrap = Bootstrap::Member;
        }
        if let Some(agent) = member.agent_mut(life) {
            agent.memory.wrote(&swap.record);
            if let Some(log) = &mut agent.log {
                log.push_str(&replay::line(&ha::decision_log::Line::Wrote { record: &swap.record }));
            }
            let fence = swap.won(version);
            if let Some(log) = &mut agent.log {
                log.push_str(&replay::line(&ha::decision_log::Line::Won { fence: &fence }));
            }
            agent.memory.won(fence);
            let kept = agent.memory.lease_from();
            if let Some(pod) = &mut member.pod {
                pod.lease_from = kept;
            }
        }
    }

    pub(crate) fn give_up_request(&mut self, m: usize, life: u64, id: u64) {
        let Some(agent) = self.agent_mut(m, life) else { return };
        agent.doing.remove(&ShortAct::Publish);
        agent.doing.remove(&ShortAct::Label);
        if agent.lose_outcome_of(id) {
            self.wake_agent(m);
        }
    }
}

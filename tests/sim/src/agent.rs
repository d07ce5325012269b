//! Models the agent's driver. The driver builds a `View`, passes it to `ha::decide`, and begins the returned
//! actions. It also exchanges announcements: the messages in which agents tell their peers their state.

mod api_requests;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ha::{
    Announcement, Decision, Gate, Lsn, MemberName, Memory, Names, Peer, Postgres, Primary, RecordView, Route,
    Standby, Stopped, Timeline, View, Walsender,
};

use crate::api_server::Hidden;
use crate::dice::{Dice, MS, SECOND};
use crate::event::Event;
use crate::faults::disks::driver::VolumeDriver;
use crate::major_upgrade::driver::UpgradeDriver;
use crate::member::{Agent, LongAct, Member, PostgresState, Sender, StandbyState};
use crate::replay;
use crate::world::World;

const HEARTBEAT: u64 = 200 * MS;

fn lsn(end: usize) -> Lsn {
    Lsn(end as u64)
}

impl World {
    pub(crate) fn start_agent(&mut self, m: usize, pod: u64) {
        let life = self.id();
        let (now, rules) = (self.now, self.rules);
        let Some(running) = self.members.get_mut(m).and_then(|member| member.pod.as_mut()) else { return };
        if running.boot.0 != pod || running.agent.is_some() {
            return;
        }
        running.beat = now;
        // In asynchronous mode, the supervisor tells a new agent when the leader's lease began. Omit that
        // time in half of the cases, as if the previous agent had died before passing it to the supervisor.
        let lease_from = running.lease_from.filter(|_| !Dice::new(self.seed ^ life).permille(500));
        // A running PostgreSQL may answer the new agent before or after the API server does.
        let runs = !matches!(running.state, PostgresState::Down);
        let first_answer_at = if runs { now + Dice::new(self.seed ^ life).millis(0, 150) } else { now };
        running.agent = Some(Agent {
            life,
            memory: Memory::with_rules(rules).resumed(lease_from),
            known: None,
            keeping: false,
            names_ordered: None,
            hidden: None,
            hidden_by: 0,
            kept: None,
            wakeup_at: 0,
            log: self.logs.then(|| replay::line(&ha::decision_log::Line::Started { lease_from })),
            peers: BTreeMap::new(),
            route: None,
            pending: None,
            busy: None,
            doing: BTreeSet::new(),
            decision: Decision::default(),
            checkpoints_end_at: None,
            announced: 0,
            asked: 0,
            first_answer_at,
            next_tick: now,
            receiver: None,
            upgrade: UpgradeDriver::default(),
            volume: VolumeDriver::default(),
        });
        if let Some(member) = self.members.get_mut(m) {
            member.look_for_interrupted_conversion();
        }
        self.say(|| format!("pg-{m} agent starts"));
        self.later(0, Event::Tick { m, agent: life });
        self.later(first_answer_at - now, Event::Tick { m, agent: life });
        // If the previous agent died while sealing, the standby is not streaming and the end of its WAL is
        // unknown. Search for the end of the WAL again, as the real driver does.
        let unmeasured = |standby: &StandbyState| standby.upstream.is_none() && standby.end.is_none();
        if self.members.get(m).and_then(Member::standby).is_some_and(unmeasured) {
            self.measure_end_of_log(m);
        }
    }

    /// Makes the agent of member `m` call `ha::decide` soon. Called when its input has changed.
    pub fn wake_agent(&mut self, m: usize) {
        let (now, at) = (self.now, self.now + MS / 2);
        let Some(pod) = self.pod_mut(m) else { return };
        let Some(agent) = &mut pod.agent else { return };
        if agent.wakeup_at <= now {
            agent.wakeup_at = at;
            let agent = agent.life;
            self.queue.push(at, Event::Tick { m, agent });
        }
    }

    /// What the agent knows, except for its peers' announcements.
    pub(crate) fn view_without_peers(&self, m: usize) -> Option<View> {
        let member = self.members.get(m)?;
        let pod = member.pod.as_ref()?;
        let agent = pod.agent.as_ref()?;
        let record = match &agent.known {
            _ if agent.hidden == Some(Hidden::Missing) => RecordView::Missing,
            _ if agent.hidden == Some(Hidden::Tampered) => {
                RecordView::Tampered { why: "spec and annotation differ".to_owned() }
            }
            None => RecordView::Unknown { why: "not read yet".to_owned() },
            Some(known) => RecordView::Known {
                record: Box::new(known.record.clone()),
                version: self.api.name(known.version),
                lease_uid: "lease".to_owned(),
                confirmed_at: known.confirmed_at,
                changed_at: known.changed_at,
            },
        };
        let route = match &agent.route {
            None => Route::Unknown,
            Some(Some((epoch, boot))) if *boot == pod.boot => Route::Here { epoch: *epoch },
            Some(_) => Route::Elsewhere,
        };
        let lacks_stream = member.promise.catching_up.is_some()
            && member.standby().is_some_and(|standby| standby.conn.is_none());
        Some(View {
            member: member.id(),
            pod_uid: format!("uid-{}", pod.boot),
            boot: pod.boot,
            node: member.node_name(),
            holds_volume_lock: true,
            terminating: pod.terminating,
            settings: member.settings.clone(),
            record,
            promise: member.promise.clone(),
            postgres: self.postgres_view(member, agent.busy),
            peers: BTreeMap::new(),
            route,
            swapping: agent.pending.is_some(),
            // The simulator does not need this flag, because `postgres` is `Busy` during a promotion.
            promoting: false,
            promotion_moved_at: None,
            rewound_wal_end: member
                .data
                .as_ref()
                .filter(|_| lacks_stream)
                .map(|data| data.wal.position().lsn),
            checkpoints_pending: agent.checkpoints_end_at.is_none_or(|at| self.now < at),
            sealing: agent.doing.contains(&crate::member::ShortAct::Server(ha::ServerActionKind::Seal))
                && member.can_write(self.now),
            may_fetch_wal: self.may_fetch_wal(member),
            role: pod.role,
            spool: self.spool_view(m),
            held: self.is_held(m),
            logical: self.logical_view(member),
            upgrade: self.upgrade_view(member).unwrap_or_default(),
            volume: agent.volume.view,
            site: None,
        })
    }

    fn postgres_view(&self, member: &Member, busy: Option<LongAct>) -> Postgres {
        if let Some(with) = busy {
            return Postgres::Busy { with: with.name().to_owned() };
        }
        if let Some(postgres) = member.postgres_in_upgrade() {
            return postgres;
        }
        let Some(pod) = &member.pod else { return Postgres::Absent };
        let Some(data) = &member.data else { return Postgres::Absent };
        if member.pg_frozen.max(member.unanswered_until) > self.now {
            return Postgres::Unknown { why: "no answer".to_owned() };
        }
        if pod.agent.as_ref().is_some_and(|agent| agent.first_answer_at > self.now) {
            return Postgres::Unknown { why: "not looked at yet".to_owned() };
        }
        match &pod.state {
            PostgresState::Down if member.disk.hung_until.max(member.disk.failing_until) > self.now => {
                Postgres::Unknown { why: "its files cannot be read".to_owned() }
            }
            PostgresState::Down => Postgres::Stopped(Stopped {
                // For a primary, use the timeline of its WAL, even if no checkpoint has written that timeline
                // to the control file yet.
                timeline: Timeline(if data.was_standby { data.control } else { data.wal.timeline().0 }),
                was_standby: data.was_standby,
                clean: data.clean,
                end: (data.clean && !data.was_standby).then(|| data.wal.position()),
            }),
            PostgresState::Starting(_) => Postgres::Starting,
            PostgresState::Standby(standby) if standby.promoting.is_some() => Postgres::Starting,
            PostgresState::Standby(_) if data.wal.end() < data.consistent_at => Postgres::Starting,
            PostgresState::Standby(standby)
                if standby.silent_until > self.now && !self.world_rules.act_without_session =>
            {
                Postgres::Starting
            }
            PostgresState::Standby(standby) => Postgres::Standby(Standby {
                timeline: data.wal.timeline(),
                upstream: standby.upstream.clone(),
                // A walreceiver can keep running after its upstream was removed. It still counts as
                // streaming, so that a seal waits for it. A mutation can switch that rule off.
                streaming: standby.conn.is_some()
                    && (standby.upstream.is_some() || self.world_rules.seal_stops_stream),
                received: standby.received.map(lsn),
                received_at: standby.received_at.map(|at| member.clock(at)),
                replayed: Some(lsn(member.replayed(self.now))),
                end: standby.end,
                gate: if data.gate_open { Gate::Open } else { Gate::Closed },
                answers: standby.silent_until <= self.now,
            }),
            PostgresState::Primary(primary) => {
                let names = match &primary.next_names {
                    Some(_) if self.world_rules.names_surely_in_force => Names::Unknown,
                    Some(next) => next.clone(),
                    None => primary.names.clone(),
                };
                let walsender = |sender: &Sender| Walsender {
                    streaming: true,
                    flushed: sender.flushed.map(lsn),
                    replayed: None,
                    replay_lag_millis: None,
                };
                Postgres::Primary(Box::new(Primary {
                    timeline: Timeline(primary.timeline),
                    control_timeline: Timeline(data.control),
                    gate: primary.gate,
                    names,
                    flushed: lsn(data.wal.flushed),
                    first_record: lsn(primary.first),
                    fence_xid: primary.fence_xid,
                    walsenders: primary.senders.iter().map(|(id, sender)| (*id, walsender(sender))).collect(),
                    prepared: primary.prepared.clone(),
                    provisioned: data.provisioned,
                    wal_begins: Some(lsn(data.begins)),
                }))
            }
        }
    }

    pub(crate) fn run_turn(&mut self, m: usize, life: u64) {
        let now = self.now;
        let Some(member) = self.members.get(m).filter(|member| member.agent_life() == Some(life)) else {
            return;
        };
        let clock = member.clock(now);
        if self.outside.is_some() {
            self.advance_member_slots(m);
        }
        self.drive_upgrade(m);
        self.observe_volume(m, life);
        let Some(mut view) = self.view_without_peers(m) else { return };
        if !self.world_rules.block_by_default {
            view.settings.when_short = ha::WhenShort::Continue;
        }
        let Some(agent) = self.agent_mut(m, life) else { return };
        // The view borrows the announcements for this turn, because copying them slows every seed down.
        view.peers = std::mem::take(&mut agent.peers);
        let decision = ha::decide(&mut agent.memory, &view, clock);
        let changed = agent.decision.because != decision.because
            || agent.decision.suspects != decision.suspects
            || agent.decision.released != decision.released;
        if let Some(log) = &mut agent.log {
            log.push_str(&replay::line(&ha::decision_log::Line::Decided {
                now: clock,
                view: &view,
                decision: &decision,
            }));
        }
        agent.kept = ha::lost_record::kept(&agent.memory, &view).map(|kept| (now, kept));
        agent.decision = decision.clone();
        if changed && self.is_watched() {
            self.say(|| format!("pg-{m} {:?}", decision.because));
        }
        if !decision.actions.is_empty() && decision.because.is_empty() {
            self.report_violation(format!("R1: pg-{m} does {:?} and does not say why", decision.actions));
        }
        self.note_limits_of_decision(m, &view, &decision);
        self.note_choice_to_commit_alone(m, &view, &decision);
        self.note_read_epoch(life, &view);
        for action in decision.actions.clone() {
            self.judge_ordered(m, life, &view, &action);
            self.order_action(m, life, action);
        }
        self.feed_shadow(m, &view, &decision);
        // Like the real driver, search for the end of the WAL again if the last search found nothing.
        let unmeasured = |standby: &StandbyState| {
            standby.upstream.is_none()
                && standby.end.is_none()
                && now.saturating_sub(standby.measured_at) > 2 * SECOND
        };
        if self.members.get(m).and_then(Member::standby).is_some_and(unmeasured) {
            self.measure_end_of_log(m);
        }
        self.read_fence_xid(m);
        self.write_checkpoints(m, life, &view, &decision);
        self.set_standby_gate(m, &view);
        self.announce(m, life, changed, clock, &view);
        self.poll_api_server(m, life);
        let Some(member) = self.members.get_mut(m) else { return };
        let wake = decision.wake_at.map(|at| member.world_time(at));
        let Some(agent) = member.agent_mut(life) else { return };
        agent.peers = view.peers;
        let planned = agent.next_tick;
        let at = (now + HEARTBEAT).min(wake.unwrap_or(u64::MAX)).max(now + MS);
        if planned <= now || at < planned {
            agent.next_tick = at;
            self.queue.push(at, Event::Tick { m, agent: life });
        }
    }

    /// Sets the primary's `fence_xid` if it has none yet. All visible transactions of earlier leaders have
    /// ids below `fence_xid`. The simulator uses a WAL position in place of a transaction id.
    fn read_fence_xid(&mut self, m: usize) {
        let now = self.now;
        let answers = |member: &&mut Member| member.pg_frozen.max(member.unanswered_until) <= now;
        let Some(member) = self.members.get_mut(m).filter(answers) else { return };
        let Some(agent) = member.agent_life() else { return };
        let Some(primary) = member.primary_mut().filter(|primary| primary.fence_xid.is_none()) else {
            return;
        };
        if primary.fence_read_at <= now {
            primary.fence_xid = Some(primary.first as u64);
            self.wake_agent(m);
        } else {
            let at = primary.fence_read_at;
            self.queue.push(at, Event::Tick { m, agent });
        }
    }

    fn announce(&mut self, m: usize, life: u64, changed: bool, clock: ha::Instant, view: &View) {
        let now = self.now;
        let Some(agent) = self.agent_mut(m, life) else { return };
        if !changed && now.saturating_sub(agent.announced) < HEARTBEAT {
            return;
        }
        agent.announced = now;
        let mut said = Announcement::compose(view, &agent.decision, &format!("10.0.0.{m}"), clock);
        if let (RecordView::Known { record, .. }, false) =
            (&view.record, self.world_rules.announce_newest_copy)
        {
            (said.record_epoch, said.record_generation) = (record.epoch, record.generation);
        }
        let said = Rc::new(said);
        if let Some(report) = &said.report {
            self.judge_reported(m, report);
        }
        for to in 0..self.members.len() {
            let link = self.net.link(m, to);
            if to == m || !link.up || self.dice.permille(self.net.loss + link.loss) {
                continue;
            }
            let delay = self.delay(m, to);
            if self.dice.permille(self.net.twice + link.twice) {
                let again = delay + self.dice.millis(1, 3000);
                self.later(again, Event::Announce { to, said: said.clone() });
            }
            let Some(peer) = self.members.get(to).filter(|peer| peer.name != view.member.name) else {
                continue;
            };
            if peer.zombie && peer.pod.is_none() {
                continue;
            }
            // The peer has no pod, so the connection is refused.
            if peer.pod.is_none() && self.net.passes(to, m) && self.dice.permille(700) {
                let peer = peer.name.clone();
                self.later(delay, Event::Refused { m, agent: life, peer });
            } else {
                self.later(delay, Event::Announce { to, said: said.clone() });
            }
        }
    }

    pub(crate) fn note_refused_connection(&mut self, m: usize, life: u64, name: &MemberName) {
        let Some(agent) = self.agent_mut(m, life) else { return };
        if let Some(peer) = agent.peers.get_mut(name)
            && !peer.refused
        {
            peer.refused = true;
            self.wake_agent(m);
        }
    }

    pub(crate) fn receive_announcement(&mut self, to: usize, said: &Announcement) {
        let now = self.now;
        let Some(member) = self.members.get_mut(to) else { return };
        let (clock, me, Some(life)) = (member.clock(now), member.name.clone(), member.agent_life()) else {
            return;
        };
        if me == said.member.name {
            return;
        }
        let Some(boot) = member.boot() else { return };
        let Some(agent) = member.agent_mut(life) else { return };
        let known = agent.peers.get(&said.member.name);
        if known.is_some_and(|known| {
            known.announcement.boot == said.boot && known.announcement.sent_at > said.sent_at
        }) {
            return;
        }
        let echoed = said.echoes.get(&me).filter(|echo| echo.boot == boot).map(|echo| echo.sent_at);
        let same_boot = known.filter(|known| known.announcement.boot == said.boot);
        let confirmed_at = same_boot.and_then(|known| known.confirmed_at).max(echoed);
        let news = known.is_none_or(|known| {
            let old = &known.announcement;
            old.suspects != said.suspects
                || old.report != said.report
                || old.sealed_below != said.sealed_below
                || old.released != said.released
                || old.leads != said.leads
                || old.rewind_source != said.rewind_source
                || old.boot != said.boot
                || old.upgrade != said.upgrade
        });
        agent.peers.insert(
            said.member.name.clone(),
            Peer { announcement: said.clone(), heard_at: clock, confirmed_at, refused: false },
        );
        if news {
            self.wake_agent(to);
        }
    }
}

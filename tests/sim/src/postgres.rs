//! The model of one PostgreSQL server: start, crash, stop, and the steps of a promotion.

mod commits;

use ha::{Gate, Names};

use crate::dice::{Dice, MS, SECOND};
use crate::event::Event;
use crate::logical::slots::Decoding;
use crate::member::{LongAct, PostgresState, PrimaryState, Sender, StandbyState};
use crate::misreading::Misreading;
use crate::world::World;

impl World {
    /// Kills every PostgreSQL process of member `m`. WAL that was already written survives. Clients never
    /// learn the outcome of commits that were waiting for standbys.
    pub fn kill_postgres(&mut self, m: usize) {
        let life = self.id();
        self.close_all(m);
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(pod) = &mut member.pod else { return };
        let was = std::mem::replace(&mut pod.state, PostgresState::Down);
        pod.pg = life;
        if let (PostgresState::Primary(primary), Some(data), Some(Misreading::CrashLosesWaiting)) =
            (&was, &mut member.data, self.misreading)
            && let Some(first) = primary.waiting.first()
        {
            data.wal.records.truncate(first.saturating_sub(1));
            data.wal.flushed = data.wal.end();
        }
        if let Some(agent) = &mut pod.agent {
            agent.cancel_server_actions();
        }
        if let (Some(data), false) = (&mut member.data, matches!(was, PostgresState::Down)) {
            data.clean = false;
            data.was_standby = matches!(was, PostgresState::Standby(_) | PostgresState::Starting(None));
        }
        member.pg_frozen = 0;
        member.unanswered_until = 0;
        if member.zombie {
            member.pod = None;
        }
        self.wake_agent(m);
    }

    /// Begins to start PostgreSQL. If `primary` is `None`, the server starts as a standby. Otherwise it
    /// starts as a primary, and `primary` holds its `synchronous_standby_names`.
    pub fn start_postgres(&mut self, m: usize, primary: Option<Names>) {
        let delay =
            if self.dice.permille(100) { self.dice.millis(500, 4000) } else { self.dice.millis(50, 400) };
        let pg = self.id();
        let Some(pod) = self.pod_mut(m) else { return };
        if !matches!(pod.state, PostgresState::Down) {
            return;
        }
        let upstream = self.catch_up_from(m);
        let Some(member) = self.members.get_mut(m) else { return };
        if member.promise.catching_up.is_some() {
            let Some(upstream) = upstream else { return };
            member.promise.last_epoch = upstream.epoch;
        }
        let Some(pod) = &mut member.pod else { return };
        pod.pg = pg;
        let (rules, full) =
            (self.world_rules, self.members.get(m).is_some_and(|member| member.full_until > self.now));
        if full {
            self.say(|| format!("pg-{m} Postgres cannot start: no space left"));
            return;
        }
        self.clear_planted(m);
        if rules.end_every_process {
            self.end_zombies_beside(m);
        } else {
            self.start_over_zombies(m);
        }
        let Some(member) = self.members.get_mut(m) else { return };
        if let Some(data) = &mut member.data {
            if primary.is_some() {
                data.signal = false;
            } else if rules.signal_before_start {
                data.signal = true;
            }
            if rules.close_gate {
                data.gate_open = false;
            }
        }
        self.say(|| format!("pg-{m} Postgres starts{}", if primary.is_some() { " as primary" } else { "" }));
        let Some(pod) = self.pod_mut(m) else { return };
        pod.state = PostgresState::Starting(primary);
        self.later(delay, Event::Started { m, pg });
    }

    pub(crate) fn finish_start(&mut self, m: usize, pg: u64) {
        let record = self.id();
        let now = self.now;
        let (slow, until) = (self.dice.permille(300), self.dice.millis(50, 1500));
        let behind = self.dice.between(0, 40);
        let Some(member) = self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg)) else {
            return;
        };
        let (Some(data), Some(pod)) = (&mut member.data, &mut member.pod) else { return };
        if data.torn {
            self.report_violation(format!("S2: pg-{m} starts from a half-rewound directory"));
            return;
        }
        if data.unstartable {
            self.say(|| format!("pg-{m} Postgres does not start: it lacks WAL"));
            self.kill_postgres(m);
            return;
        }
        // At startup, PostgreSQL fsyncs the data directory.
        data.wal.flushed = data.wal.end();
        data.clean = false;
        data.control = data.backup_label.take().unwrap_or(data.control);
        match std::mem::replace(&mut pod.state, PostgresState::Down) {
            PostgresState::Starting(None) if data.signal => {
                data.was_standby = true;
                // The standby accepts connections once it is consistent, and may still have WAL to replay.
                let at = data.wal.end().saturating_sub(usize::try_from(behind).unwrap_or(0));
                let stall = slow.then_some((now + until, at.max(data.consistent_at)));
                // Sometimes a standby accepts no connections for a while (P29). A separate random generator
                // decides this, so that the numbers drawn by the rest of the simulation do not shift.
                let mut dice = Dice::new(self.seed ^ record ^ 0x5A7E);
                let silent = !self.calm && dice.permille(60);
                let silent_until = if silent { now + dice.millis(2_000, 900_000) } else { 0 };
                pod.state =
                    PostgresState::Standby(StandbyState { silent_until, stall, ..StandbyState::default() });
                let promised = member.promise.last_epoch;
                if let Some(upstream) = self.catch_up_from(m).filter(|upstream| upstream.epoch == promised) {
                    self.attach(m, &upstream);
                }
                self.measure_end_of_log(m);
            }
            PostgresState::Starting(None) => {
                // `standby.signal` is missing, so PostgreSQL runs crash recovery on the control file's
                // timeline and then accepts writes (P24).
                let control = data.control;
                data.wal.records.retain(|rec| rec.timeline <= control);
                data.wal.flushed = data.wal.end();
                let timeline = data.wal.timeline().0;
                // Recovery ends with a checkpoint.
                data.control = timeline;
                data.was_standby = false;
                self.become_primary(m, record, timeline, Names::Placeholder);
            }
            PostgresState::Starting(Some(names)) => {
                let timeline = data.wal.timeline().0;
                // Recovery ends with a checkpoint.
                data.control = timeline;
                data.was_standby = false;
                self.become_primary(m, record, timeline, names);
            }
            other => pod.state = other,
        }
        self.wake_agent(m);
    }

    /// Leaves recovery: writes and flushes the first WAL record as a primary. `record` is that record's id.
    fn become_primary(&mut self, m: usize, record: u64, timeline: u32, names: Names) {
        let Some(member) = self.members.get_mut(m) else { return };
        let (epoch, id) = (member.promise.last_epoch, member.id());
        // The agent usually reads `fence_xid` (the next transaction id) at once. Sometimes the read is late,
        // because the agent's first session after a start is slow.
        let mut dice = Dice::new(self.seed ^ record);
        let late = !self.calm && dice.permille(200);
        let fence_read_at = self.now + if late { dice.millis(5, 400) } else { 0 };
        self.judge_timeline(m, timeline, &id);
        let Some(member) = self.members.get_mut(m) else { return };
        let (Some(data), Some(pod)) = (&mut member.data, &mut member.pod) else { return };
        data.wal.append(record, timeline);
        data.wal.flushed = data.wal.end();
        let end = data.wal.end();
        let (open, from_the_start) = (data.gate_open, names.clone());
        // Standbys that streamed from this server before its promotion keep streaming (P27).
        let senders: std::collections::BTreeMap<_, _> = self
            .conns
            .iter()
            .filter(|(_, conn)| conn.primary == m && conn.primary_pg == pod.pg && !conn.passive)
            .map(|(id, conn)| (conn.incarnation, Sender { conn: *id, flushed: None, passive: false }))
            .collect();
        let prepared = senders.keys().copied().collect();
        pod.state = PostgresState::Primary(Box::new(PrimaryState {
            timeline,
            first: end,
            names,
            next_names: None,
            changes: 0,
            visible: 0,
            gate: if open { Gate::Open } else { Gate::Closed },
            fence_xid: (!late).then_some(end as u64),
            fence_read_at,
            senders,
            prepared,
            waiting: std::collections::BTreeSet::new(),
            stopping: false,
            epoch,
            decoding: Decoding::halted_by(pod.agent.as_ref().map(|agent| agent.life)),
        }));
        self.say(|| format!("pg-{m} is out of recovery on timeline {timeline} at {end}"));
        self.judge_started(m, record, &from_the_start);
        if open {
            self.judge_opened(m);
        }
        self.send_wal(m);
        self.wake_agent(m);
    }

    pub fn measure_end_of_log(&mut self, m: usize) {
        let delay =
            if self.dice.permille(50) { self.dice.millis(200, 1500) } else { self.dice.millis(5, 80) };
        let Some(member) = self.members.get(m) else { return };
        let (Some(standby), Some(pg)) = (member.standby(), member.pg_life()) else { return };
        let upstreams = standby.upstreams;
        let now = self.now;
        if let Some(standby) = self.standby_mut(m) {
            standby.measured_at = now;
        }
        self.later(delay, Event::Measured { m, pg, upstreams });
    }

    pub(crate) fn finish_measuring(&mut self, m: usize, pg: u64, upstreams: u64) {
        let (now, rules) = (self.now, self.world_rules);
        let (again, hurried) = (self.dice.millis(20, 200), self.dice.permille(500));
        let Some(member) = self.member_with_pg(m, pg) else {
            return;
        };
        let Some(data) = &mut member.data else { return };
        data.wal.flushed = data.wal.end();
        let is_detached = member.standby().is_some_and(|it| it.conn.is_none() && it.upstream.is_none());
        let damaged = is_detached.then(|| self.measure_damaged_log(m, hurried)).flatten();
        let Some(member) = self.members.get_mut(m) else { return };
        let replayed = member.replayed(now);
        let Some(data) = &mut member.data else { return };
        let consistent = data.wal.end() >= data.consistent_at;
        if rules.seal_stops_stream && member.standby().is_some_and(|standby| standby.conn.is_some()) {
            // A walreceiver still runs and may write more WAL. The driver measures the WAL's end again later.
            return;
        }
        let Some(data) = &mut member.data else { return };
        let (mut end, read) = (data.wal.position(), replayed >= data.wal.end());
        if let Some(found) = damaged {
            end = found;
        } else if !rules.measure_end {
            // Deliberate bug: report the replay position as the end of the WAL, even if replay lags (P8).
            end = data.wal.position_of(replayed);
        } else if !read {
            // Replay has not reached the end of the WAL, so try again later. The driver may unblock replay
            // meanwhile, by ending the sessions that hold it up or by resuming it after a pause.
            if let Some(standby) = member.standby_mut().filter(|_| hurried) {
                standby.stall = None;
            }
            if let Some(standby) = member.standby_mut() {
                standby.measured_at = now;
            }
            self.later(again, Event::Measured { m, pg, upstreams });
            return;
        }
        if let Some(standby) = member.standby_mut()
            && standby.upstreams == upstreams
            && standby.upstream.is_none()
            && consistent
        {
            standby.end = Some(end);
        }
        self.wake_agent(m);
    }

    /// Begins a promotion, which sets `synchronous_standby_names` and then ends recovery.
    pub fn promote(&mut self, m: usize, timeline: u32, names: Names) {
        let delay = self.dice.millis(20, 150);
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(pg) = member.pg_life() else { return };
        let Some(standby) = member.standby_mut() else { return };
        standby.promoting = Some((timeline, names));
        if self.misreading == Some(Misreading::PromotionStreams) {
            self.later(delay, Event::SignalRemoved { m, pg });
            return;
        }
        // PostgreSQL's startup process first stops the walreceiver, and does not start a new one.
        standby.upstream = None;
        if let Some(conn) = standby.conn {
            self.close(conn);
        }
        self.later(delay, Event::SignalRemoved { m, pg });
        self.on_promotion_step(m);
    }

    /// Removes `standby.signal` during a promotion, before the end-of-recovery record is written. If the
    /// server crashes now, it restarts writable on the old timeline, unless the file is created again (P24).
    pub(crate) fn remove_signal_file(&mut self, m: usize, pg: u64) {
        let delay = if self.dice.permille(100) { self.dice.millis(50, 800) } else { self.dice.millis(1, 40) };
        let Some(member) = self.member_with_pg(m, pg) else {
            return;
        };
        if let Some(data) = &mut member.data {
            data.signal = false;
        }
        self.later(delay, Event::Promoted { m, pg });
        self.on_promotion_step(m);
    }

    /// Removes the timeline history files left by an unfinished promotion. The agent writes ("plants") these
    /// files before a promotion, to make PostgreSQL skip their timelines. This function runs before every
    /// start and every change of upstream (P11).
    pub fn clear_planted(&mut self, m: usize) {
        let remove = self.world_rules.remove_planted;
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(data) = &mut member.data else { return };
        let reached = data.wal.timeline();
        let listed = std::mem::take(&mut member.promise.planted);
        for timeline in listed {
            if remove && timeline > reached {
                data.planted.remove(&timeline.0);
            }
        }
    }

    pub(crate) fn finish_promotion(&mut self, m: usize, pg: u64) {
        let record = self.id();
        let Some(member) = self.member_with_pg(m, pg) else {
            return;
        };
        let Some((timeline, names)) = member.standby().and_then(|standby| standby.promoting.clone()) else {
            return;
        };
        if let Some(agent) = member.pod.as_mut().and_then(|pod| pod.agent.as_mut())
            && agent.busy == Some(LongAct::Promotion)
        {
            agent.busy = None;
        }
        let names = if self.world_rules.names_before_promotion { names } else { Names::Alone };
        self.recover_from_archive(m);
        self.judge_promoted(m);
        let Some(member) = self.members.get_mut(m) else { return };
        // PostgreSQL picks the next higher timeline for which no history file exists.
        let any = self.misreading == Some(Misreading::NextTimeline);
        let chosen = member.data.as_ref().map_or(timeline, |data| {
            let free = |id: &u32| any || !data.planted.contains(id);
            (data.wal.timeline().0 + 1..u32::MAX).find(free).unwrap_or(timeline)
        });
        if chosen != timeline {
            self.say(|| format!("pg-{m} promotes to timeline {chosen}, not {timeline}"));
        }
        let timeline = chosen;
        let hidden = self.hidden_by_a_promotion(m);
        self.become_primary(m, record, timeline, names);
        if let Some(primary) = self.primary_mut(m) {
            primary.waiting.extend(hidden);
        }
        let usual = self.dice.millis(10, 800);
        let data = self.data(m);
        let delay = data.and_then(|data| data.late_checkpoint).unwrap_or(usual);
        self.later(delay, Event::Checkpointed { m, pg, timeline });
        self.on_promotion_step(m);
    }

    /// Runs only in the mutation that leaves `restore_command` set. A promotion then replays the complete
    /// segments that a former leader archived.
    fn recover_from_archive(&mut self, m: usize) {
        if self.world_rules.strip_restore {
            return;
        }
        let Some(ours) = self.data(m) else { return };
        let end = ours.wal.end();
        let more = self.members.iter().filter_map(|other| {
            let wal = &other.data.as_ref()?.wal;
            let archived = wal.flushed / 16 * 16;
            let further = wal.records.get(end..archived)?;
            let same = wal.at(end).map(|rec| rec.id) == ours.wal.at(end).map(|rec| rec.id);
            (same && !further.is_empty()).then(|| further.to_vec())
        });
        let Some(more) = more.max_by_key(Vec::len) else { return };
        if let Some(data) = self.data_mut(m) {
            data.wal.records.extend(more);
            data.wal.flushed = data.wal.end();
        }
    }

    pub(crate) fn finish_checkpoint(&mut self, m: usize, pg: u64, timeline: u32) {
        let Some(member) = self.member_with_pg(m, pg) else {
            return;
        };
        if let Some(data) = &mut member.data {
            data.control = timeline;
        }
        if member.agent_life().is_some() {
            member.promise.planted.clear();
        }
        self.wake_agent(m);
    }

    /// Begins a fast stop: refuses new writes, writes a shutdown checkpoint, and sends it to the standbys.
    pub fn stop_fast(&mut self, m: usize) {
        let record = self.id();
        let now = self.now;
        let Some(member) = self.members.get_mut(m) else { return };
        let (Some(pg), agent) = (member.pg_life(), member.agent_life().unwrap_or(0)) else { return };
        let timeline = member.primary().map(|primary| primary.timeline);
        if let (Some(timeline), Some(data)) = (timeline, &mut member.data) {
            data.wal.append(record, timeline);
            data.wal.flushed = data.wal.end();
        }
        if let Some(primary) = member.primary_mut() {
            primary.stopping = true;
        }
        if self.misreading != Some(Misreading::StopSendsNothing) {
            self.send_wal(m);
        }
        self.later(20 * MS, Event::Stopping { m, pg, agent, since: now });
    }

    pub(crate) fn check_fast_stop(&mut self, m: usize, pg: u64, agent: u64, since: u64) {
        let now = self.now;
        let Some(member) = self.members.get(m).filter(|member| member.pg_life() == Some(pg)) else { return };
        let end = member.data.as_ref().map_or(0, |data| data.wal.end());
        let flushed = member
            .primary()
            .is_none_or(|primary| primary.senders.values().all(|sender| sender.flushed >= Some(end)));
        // The commit guard holds a fast shutdown up, so the agent kills a server whose commits nobody acknowledges.
        let is_held =
            self.world_rules.commit_guard && member.primary().is_some_and(|it| !it.waiting.is_empty());
        let waited = now.saturating_sub(since);
        if (!flushed && waited < SECOND) || (is_held && waited < 3 * SECOND) {
            self.later(20 * MS, Event::Stopping { m, pg, agent, since });
            return;
        }
        if is_held {
            self.say(|| format!("pg-{m} is killed, because commits hold up its stop"));
            self.kill_postgres(m);
            self.end_stop(m, agent);
            return;
        }
        let was_standby = member.primary().is_none();
        let replayed = if was_standby { member.replayed(now) } else { end };
        self.kill_postgres(m);
        let restartpoint = !was_standby || self.misreading != Some(Misreading::StopIsNoRestartpoint);
        let Some(member) = self.members.get_mut(m) else { return };
        if let Some(data) = &mut member.data {
            data.clean = true;
            data.was_standby = was_standby;
            data.wal.flushed = data.wal.end();
            // A primary writes a shutdown checkpoint. A standby makes a restartpoint at the last checkpoint
            // that it has replayed.
            if restartpoint {
                data.control = data.wal.position_of(replayed).timeline.0;
            }
        }
        self.say(|| format!("pg-{m} has stopped cleanly at {end}"));
        self.end_stop(m, agent);
    }

    fn end_stop(&mut self, m: usize, agent: u64) {
        if let Some(agent) = self.agent_mut(m, agent) {
            agent.busy = None;
        }
        self.wake_agent(m);
    }
}

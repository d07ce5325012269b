//! The model of one PostgreSQL server: start, crash, stop, promotion in steps, commits and their wait.

use ha::{Gate, Incarnation, Names};

use crate::dice::{Dice, MS, SECOND};
use crate::event::Event;
use crate::member::{LongAct, PrimaryState, Sender, StandbyState, State};
use crate::misreading::Misreading;
use crate::world::World;

impl World {
    /// Ends every process of this PostgreSQL. What was written stays. Clients do not learn what became of
    /// waiting commits.
    pub fn kill_postgres(&mut self, m: usize) {
        let life = self.id();
        self.close_all(m);
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(pod) = &mut member.pod else { return };
        let was = std::mem::replace(&mut pod.state, State::Down);
        pod.pg = life;
        if let (State::Primary(primary), Some(data), Some(Misreading::CrashLosesWaiting)) =
            (&was, &mut member.data, self.misreading)
            && let Some(first) = primary.waiting.first()
        {
            data.wal.records.truncate(first.saturating_sub(1));
            data.wal.flushed = data.wal.end();
        }
        if let Some(agent) = &mut pod.agent {
            if matches!(agent.busy, Some(LongAct::Promotion | LongAct::Stop)) {
                agent.busy = None;
            }
            agent.doing.clear();
            // An order for the old PostgreSQL must not reach the next one.
            agent.names_ordered = None;
        }
        if let (Some(data), false) = (&mut member.data, matches!(was, State::Down)) {
            data.clean = false;
            match was {
                State::Standby(_) | State::Starting(None) => data.was_standby = true,
                _ => data.was_standby = false,
            }
        }
        member.pg_frozen = 0;
        member.unanswered_until = 0;
        if member.zombie {
            member.pod = None;
        }
        self.wake_agent(m);
    }

    /// Begins a start, as a standby, or with these names as a primary.
    pub fn start_postgres(&mut self, m: usize, primary: Option<Names>) {
        let delay =
            if self.dice.permille(100) { self.dice.millis(500, 4000) } else { self.dice.millis(50, 400) };
        let pg = self.id();
        let Some(pod) = self.members.get_mut(m).and_then(|member| member.pod.as_mut()) else { return };
        if !matches!(pod.state, State::Down) {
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
        let Some(pod) = self.members.get_mut(m).and_then(|member| member.pod.as_mut()) else { return };
        pod.state = State::Starting(primary);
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
        // A start syncs the data directory.
        data.wal.flushed = data.wal.end();
        data.clean = false;
        data.control = data.backup_label.take().unwrap_or(data.control);
        match std::mem::replace(&mut pod.state, State::Down) {
            State::Starting(None) if data.signal => {
                data.was_standby = true;
                // It answers as soon as it is consistent, and still has WAL to replay.
                let at = data.wal.end().saturating_sub(usize::try_from(behind).unwrap_or(0));
                let stall = slow.then_some((now + until, at.max(data.consistent_at)));
                // Use separate dice, so that seeds in which the standby accepts connections are unaffected (P29).
                let mut dice = Dice::new(self.seed ^ record ^ 0x5A7E);
                let silent = !self.calm && dice.permille(60);
                let silent_until = if silent { now + dice.millis(2_000, 900_000) } else { 0 };
                pod.state = State::Standby(StandbyState { silent_until, stall, ..StandbyState::default() });
                let promised = member.promise.last_epoch;
                if let Some(upstream) = self.catch_up_from(m).filter(|upstream| upstream.epoch == promised) {
                    self.attach(m, &upstream);
                }
                self.measure_end_of_log(m);
            }
            State::Starting(None) => {
                // Without `standby.signal`, crash recovery goes along the control file's timeline, and the
                // server is writable after it (P24).
                let control = data.control;
                data.wal.records.retain(|rec| rec.timeline <= control);
                data.wal.flushed = data.wal.end();
                let timeline = data.wal.timeline().0;
                // Recovery ends with a checkpoint.
                data.control = timeline;
                data.was_standby = false;
                self.become_primary(m, record, timeline, Names::Placeholder);
            }
            State::Starting(Some(names)) => {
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

    /// Leaves recovery: the first record of this start is written and flushed locally.
    fn become_primary(&mut self, m: usize, record: u64, timeline: u32, names: Names) {
        let Some(member) = self.members.get_mut(m) else { return };
        let (epoch, id) = (member.promise.last_epoch, member.id());
        // The next transaction id is usually read at once, but the first session after a start may be slow.
        let mut dice = Dice::new(self.seed ^ record);
        let late = !self.calm && dice.permille(200);
        let fence_read_at = self.now + if late { dice.millis(5, 400) } else { 0 };
        self.judge_timeline(timeline, &id);
        let Some(member) = self.members.get_mut(m) else { return };
        let (Some(data), Some(pod)) = (&mut member.data, &mut member.pod) else { return };
        data.wal.append(record, timeline);
        data.wal.flushed = data.wal.end();
        let end = data.wal.end();
        let (open, from_the_start) = (data.gate_open, names.clone());
        // Standbys that streamed from it before its promotion stream on (P27).
        let senders: std::collections::BTreeMap<_, _> = self
            .conns
            .iter()
            .filter(|(_, conn)| conn.primary == m && conn.primary_pg == pod.pg)
            .map(|(id, conn)| (conn.incarnation, Sender { conn: *id, flushed: None }))
            .collect();
        let prepared = senders.keys().copied().collect();
        pod.state = State::Primary(Box::new(PrimaryState {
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
        }));
        self.say(|| format!("pg-{m} is out of recovery on timeline {timeline} at {end}"));
        self.judge_started(m, record, &from_the_start);
        if open {
            self.judge_opened(m);
        }
        self.pump(m);
        self.wake_agent(m);
    }

    /// Begins to search for the end of the log.
    pub fn measure_end_of_log(&mut self, m: usize) {
        let delay =
            if self.dice.permille(50) { self.dice.millis(200, 1500) } else { self.dice.millis(5, 80) };
        let Some(member) = self.members.get(m) else { return };
        let (Some(standby), Some(pg)) = (member.standby(), member.pg_life()) else { return };
        let upstreams = standby.upstreams;
        let now = self.now;
        if let Some(standby) = self.members.get_mut(m).and_then(|member| member.standby_mut()) {
            standby.measured_at = now;
        }
        self.later(delay, Event::Measured { m, pg, upstreams });
    }

    pub(crate) fn finish_measuring(&mut self, m: usize, pg: u64, upstreams: u64) {
        let (now, rules) = (self.now, self.world_rules);
        let (again, hurried) = (self.dice.millis(20, 200), self.dice.permille(500));
        let Some(member) = self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg)) else {
            return;
        };
        let Some(data) = &mut member.data else { return };
        data.wal.flushed = data.wal.end();
        let replayed = member.replayed(now);
        let Some(data) = &mut member.data else { return };
        let consistent = data.wal.end() >= data.consistent_at;
        if rules.seal_stops_stream && member.standby().is_some_and(|standby| standby.conn.is_some()) {
            // A walreceiver still runs and may write more. The driver searches again by itself.
            return;
        }
        let Some(data) = &mut member.data else { return };
        let (mut end, read) = (data.wal.position(), replayed >= data.wal.end());
        if !rules.measure_end {
            // Without this rule, a sleeping startup process counts as the end of the log (P8).
            end = data.wal.position_of(replayed);
        } else if !read {
            // The driver ends sessions that hold up replay, and resumes a paused one.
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

    /// Promotes: sets the names, then ends recovery.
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
        // The startup process first ends the walreceiver, and starts no other.
        standby.upstream = None;
        if let Some(conn) = standby.conn {
            self.close(conn);
        }
        self.later(delay, Event::SignalRemoved { m, pg });
        self.on_promotion_step(m);
    }

    /// Removes the signal file. Recovery has ended, but the end-of-recovery record is not written yet: after a
    /// crash now, the server starts writable on the old timeline, unless somebody makes the signal file again
    /// (P24).
    pub(crate) fn remove_signal_file(&mut self, m: usize, pg: u64) {
        let delay = if self.dice.permille(100) { self.dice.millis(50, 800) } else { self.dice.millis(1, 40) };
        let Some(member) = self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg)) else {
            return;
        };
        if let Some(data) = &mut member.data {
            data.signal = false;
        }
        self.later(delay, Event::Promoted { m, pg });
        self.on_promotion_step(m);
    }

    /// Removes the history files of an unfinished promotion, before every start and every new upstream (P11).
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
        let Some(member) = self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg)) else {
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
        // PostgreSQL takes the first timeline above its own that has no history file.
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
        if let Some(primary) = self.members.get_mut(m).and_then(|member| member.primary_mut()) {
            primary.waiting.extend(hidden);
        }
        let usual = self.dice.millis(10, 800);
        let data = self.members.get(m).and_then(|member| member.data.as_ref());
        let delay = data.and_then(|data| data.late_checkpoint).unwrap_or(usual);
        self.later(delay, Event::Checkpointed { m, pg, timeline });
        self.on_promotion_step(m);
    }

    /// If `restore_command` was not cleared, replays the complete segments that a former leader archived.
    fn recover_from_archive(&mut self, m: usize) {
        if self.world_rules.strip_restore {
            return;
        }
        let Some(ours) = self.members.get(m).and_then(|member| member.data.as_ref()) else { return };
        let end = ours.wal.end();
        let more = self.members.iter().filter_map(|other| {
            let wal = &other.data.as_ref()?.wal;
            let archived = wal.flushed / 16 * 16;
            let further = wal.records.get(end..archived)?;
            let same = wal.at(end).map(|rec| rec.id) == ours.wal.at(end).map(|rec| rec.id);
            (same && !further.is_empty()).then(|| further.to_vec())
        });
        let Some(more) = more.max_by_key(Vec::len) else { return };
        if let Some(data) = self.members.get_mut(m).and_then(|member| member.data.as_mut()) {
            data.wal.records.extend(more);
            data.wal.flushed = data.wal.end();
        }
    }

    pub(crate) fn finish_checkpoint(&mut self, m: usize, pg: u64, timeline: u32) {
        let Some(member) = self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg)) else {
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

    /// Sets new names. Some processes use them at once, all of them only later.
    pub fn set_names(&mut self, m: usize, names: Names) {
        let stalled = self.dice.permille(150);
        let delay = if stalled { self.dice.millis(400, 4_000) } else { self.dice.millis(5, 300) };
        let Some(primary) = self.members.get(m).and_then(|member| member.primary()) else { return };
        // An act that is repeated after it succeeded changes nothing.
        if *primary.next_names.as_ref().unwrap_or(&primary.names) == names {
            return;
        }
        self.judge_named(m, &names);
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(pg) = member.pg_life() else { return };
        let Some(primary) = member.primary_mut() else { return };
        primary.changes += 1;
        let change = primary.changes;
        primary.next_names = Some(names);
        self.later(delay, Event::NamesInForce { m, pg, change });
        self.release(m);
    }

    pub(crate) fn names_in_force(&mut self, m: usize, pg: u64, change: u64) {
        let Some(member) = self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg)) else {
            return;
        };
        let Some(primary) = member.primary_mut() else { return };
        if primary.changes == change
            && let Some(names) = primary.next_names.take()
        {
            primary.names = names;
        }
        self.release(m);
        self.wake_agent(m);
    }

    /// A client writes to a random primary whose gate is open, even if it is cut off.
    pub(crate) fn client_write(&mut self) {
        let next = self.dice.millis(5, 60);
        self.later(next, Event::ClientWrite);
        let open: Vec<usize> = (0..self.members.len())
            .filter(|m| {
                self.members.get(*m).is_some_and(|member| {
                    member.pg_frozen <= self.now
                        && member
                            .primary()
                            .is_some_and(|primary| primary.gate == Gate::Open && !primary.stopping)
                })
            })
            .collect();
        let Some(m) = open.get(self.dice.index(open.len())).copied() else { return };
        let record = self.id();
        let flush = self.dice.millis(0, 4);
        let weak = self.dice.permille(self.weak_commits);
        let cancel = self.dice.permille(20);
        let patience = self.dice.millis(1, 2000);
        let pg = self.members.get(m).and_then(crate::member::Member::pg_life);
        let (Some(at), Some(pg)) = (self.commit_on(m, record, weak, flush), pg) else { return };
        if cancel {
            self.later(patience, Event::Cancel { m, pg, at });
        }
    }

    pub(crate) fn primary_flushed(&mut self, m: usize, pg: u64, to: usize) {
        let Some(member) = self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg)) else {
            return;
        };
        let Some(data) = &mut member.data else { return };
        data.wal.flushed = data.wal.flushed.max(to.min(data.wal.end()));
        if member.zombie {
            self.merge_zombie_log(m);
        }
        self.pump(m);
        self.release(m);
    }

    /// A client cancels its wait and gets a warning. The commit is neither acknowledged nor undone (P2).
    pub(crate) fn cancel(&mut self, m: usize, pg: u64, at: usize) {
        let Some(member) = self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg)) else {
            return;
        };
        if let Some(primary) = member.primary_mut()
            && primary.waiting.remove(&at)
        {
            self.say(|| format!("a client cancels its wait for {at} on pg-{m}"));
        }
    }

    /// A client reads from every primary whose gate is open, even a deposed one (S8).
    pub(crate) fn client_read(&mut self) {
        let next = self.dice.millis(50, 800);
        self.later(next, Event::ClientRead);
        for m in 0..self.members.len() {
            let Some(member) = self.members.get(m).filter(|member| member.pg_frozen <= self.now) else {
                continue;
            };
            if let Some(visible) = member.primary().filter(|p| p.gate == Gate::Open).map(|p| p.visible) {
                self.judge_read(m, visible);
            }
        }
    }

    /// Acknowledges the commits that need not wait any longer.
    pub fn release(&mut self, m: usize) {
        let Some(member) = self.members.get(m) else { return };
        let (Some(primary), Some(data)) = (member.primary(), &member.data) else { return };
        if primary.waiting.is_empty() {
            return;
        }
        let lets = |names: &Names, at: usize| match names {
            Names::Alone => true,
            Names::Quorum { members, acks } => {
                let flushed = |incarnation: &&Incarnation| {
                    primary.senders.get(incarnation).is_some_and(|sender| sender.flushed >= Some(at))
                };
                let acks = if self.misreading == Some(Misreading::OneIsEnough) { 1 } else { *acks };
                let counted = if self.misreading == Some(Misreading::AnybodyCounts) {
                    primary.senders.keys().filter(flushed).count()
                } else {
                    members.iter().filter(flushed).count()
                };
                counted >= acks as usize
            }
            Names::Unknown | Names::Placeholder => false,
        };
        let mut released = Vec::new();
        for at in &primary.waiting {
            if *at > data.wal.flushed {
                break;
            }
            let by_old = lets(&primary.names, *at);
            // While names change, some processes use the old ones and some the new ones.
            let by_new = primary.next_names.as_ref().is_some_and(|names| lets(names, *at));
            if by_old || by_new {
                released.push((
                    *at,
                    if by_old {
                        primary.names.clone()
                    } else {
                        primary.next_names.clone().unwrap_or(Names::Unknown)
                    },
                ));
            }
        }
        for (at, names) in released {
            if let Some(primary) = self.members.get_mut(m).and_then(|member| member.primary_mut()) {
                primary.waiting.remove(&at);
                primary.visible = primary.visible.max(at);
            }
            self.judge_acknowledged(m, at, &names);
        }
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
            self.pump(m);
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
        if !flushed && now.saturating_sub(since) < SECOND {
            self.later(20 * MS, Event::Stopping { m, pg, agent, since });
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
        if let Some(agent) = self.members.get_mut(m).and_then(|member| member.agent_mut(agent)) {
            agent.busy = None;
        }
        self.wake_agent(m);
    }
}

//! Simulates a few PostgreSQL servers without agents or random faults, for comparison with real servers.
//!
//! This module runs the simulator's model of PostgreSQL one operation at a time. It reports the observable
//! state once all delays have passed. `tests/differential` compares that state with real servers.

use std::collections::{BTreeMap, BTreeSet};

use ha::{Epoch, Incarnation, Names, Rules, Timeline, Upstream};

use crate::dice::SECOND;
use crate::event::{Event, Queue};
use crate::member::{Data, Member, Pod, PostgresState, StandbyState};
use crate::misreading::Misreading;
use crate::mutation::WorldRules;
use crate::world::World;

/// How long the model runs after each operation. This is longer than any delay or timeout in the model.
const SETTLE_TIME: u64 = 20 * SECOND;
/// How long a frozen server stays frozen. This is longer than any sequence of operations takes.
const FREEZE_TIME: u64 = 2_000 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doing {
    Down,
    /// The server is running but accepts no connections, because it is not consistent yet.
    Recovering,
    Standby,
    Primary,
}

/// The state of a client's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The client has not sent the commit yet.
    Open,
    /// The commit has not returned.
    Waits,
    /// The commit returned normally.
    Committed,
    /// The commit returned with a warning, because its wait was cancelled (P2).
    Warned,
    /// The connection ended before an answer.
    Lost,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerObservation {
    pub doing: Doing,
    /// The timeline that the server writes or replays. `None` if it accepts no connections.
    pub timeline: Option<u32>,
    /// The control file's timeline.
    pub control: u32,
    /// Rows that a new session reads.
    pub rows: BTreeSet<u32>,
    /// One pair for each former timeline: its id, and the number of visible rows written before it ended.
    pub history: Vec<(u32, usize)>,
    /// The index of the server from which this standby streams.
    pub streams_from: Option<usize>,
    /// For each connected standby, how many of this server's rows it has flushed.
    pub flushed: BTreeMap<usize, usize>,
}

#[derive(Debug, Clone, Copy)]
struct Transaction {
    server: usize,
    life: u64,
    /// The WAL position at which its commit record ends. `None` while the transaction is open.
    at: Option<usize>,
    ended: Option<Outcome>,
}

#[derive(Debug)]
pub struct ModelServers {
    world: World,
    /// Rows, by the id of the WAL record that committed them.
    rows: BTreeMap<u64, u32>,
    transactions: BTreeMap<u32, Transaction>,
    /// Primaries whose checkpointer is suspended.
    held: BTreeSet<usize>,
}

impl ModelServers {
    /// Server 0 starts as a primary without synchronous standbys, and the others stream from it. `misreading`
    /// adds a deliberate error to the model, to test that the comparison with real servers detects it.
    pub fn new(servers: usize, seed: u64, misreading: Option<Misreading>) -> Self {
        let rules = WorldRules {
            signal_before_start: false,
            close_gate: false,
            remove_planted: false,
            ..WorldRules::default()
        };
        let mut world = World::quiet(servers, seed, Rules::default(), rules);
        world.queue = Queue::default();
        world.misreading = misreading;
        let first = world.id();
        let mut data =
            Data { control: 1, clean: true, provisioned: true, gate_open: true, ..Data::default() };
        data.wal.append(first, 1);
        data.wal.flushed = 1;
        for m in 0..servers {
            let pod = Pod {
                boot: ha::Boot(m as u64 + 1),
                agent: None,
                beat: 0,
                pg: world.id(),
                state: PostgresState::Down,
                terminating: false,
                lease_from: None,
                role: ha::Role::Regular,
                major: 0,
            };
            if let Some(member) = world.members.get_mut(m) {
                member.data = Some(Data { signal: m > 0, was_standby: m > 0, ..data.clone() });
                member.pod = Some(pod);
            }
        }
        let mut servers =
            Self { world, rows: BTreeMap::new(), transactions: BTreeMap::new(), held: BTreeSet::new() };
        servers.start_primary(0, Names::Alone);
        for m in 1..servers.count() {
            servers.start_standby(m, Some(0));
        }
        servers
    }

    pub fn count(&self) -> usize {
        self.world.members.len()
    }

    /// The incarnation that identifies this server in `synchronous_standby_names`.
    pub fn incarnation(&self, m: usize) -> Incarnation {
        self.world.members.get(m).map_or(Incarnation(0), |member| member.promise.incarnation)
    }

    /// Opens a transaction that writes this row, and leaves it open.
    pub fn begin(&mut self, row: u32, m: usize) {
        let Some(member) = self.world.members.get(m).filter(|member| member.primary().is_some()) else {
            return;
        };
        let life = member.pg_life().unwrap_or(0);
        // This WAL record stays unflushed until the next commit.
        self.write_other(m);
        // Let no time pass here, because a standby may be suspended (see `freeze`). If time passed, that
        // standby's replication connection would time out, and it would miss the commit that follows.
        self.transactions.insert(row, Transaction { server: m, life, at: None, ended: None });
    }

    /// Commits an open transaction. A `weak` commit waits for no standby (P15).
    pub fn commit(&mut self, row: u32, weak: bool) {
        let Some(m) = self.open_on(row) else { return };
        let record = self.world.id();
        let at = self.world.commit_on(m, record, weak, crate::dice::MS);
        self.rows.insert(record, row);
        if let Some(transaction) = self.transactions.get_mut(&row) {
            transaction.at = at;
        }
        self.settle();
    }

    /// Cancels a commit's wait for the standbys, or terminates its session if `ends_session` is set (P2, P4).
    pub fn cancel(&mut self, row: u32, ends_session: bool) {
        if self.outcome(row) != Some(Outcome::Waits) {
            return;
        }
        let Some(transaction) = self.transactions.get_mut(&row) else { return };
        transaction.ended = Some(if ends_session { Outcome::Lost } else { Outcome::Warned });
        let (m, life, at) = (transaction.server, transaction.life, transaction.at.unwrap_or(0));
        if self.misreads(Misreading::CancelRollsBack)
            && let Some(rec) = self.data(m).and_then(|data| data.wal.at(at))
        {
            self.rows.remove(&rec.id);
        }
        self.world.end_wait(m, life, at);
        self.settle();
    }

    pub fn open_on(&self, row: u32) -> Option<usize> {
        let transaction = self.transactions.get(&row)?;
        (self.outcome(row) == Some(Outcome::Open)).then_some(transaction.server)
    }

    pub fn outcome(&self, row: u32) -> Option<Outcome> {
        let transaction = self.transactions.get(&row)?;
        if transaction.ended.is_some() {
            return transaction.ended;
        }
        let member = self.world.members.get(transaction.server)?;
        let alive = member.pg_life() == Some(transaction.life);
        Some(match (alive.then(|| member.primary()).flatten(), transaction.at) {
            (None, _) => Outcome::Lost,
            (Some(_), None) => Outcome::Open,
            (Some(primary), Some(at)) if primary.waiting.contains(&at) => Outcome::Waits,
            (Some(_), Some(_)) => Outcome::Committed,
        })
    }

    pub fn outcomes(&self) -> BTreeMap<u32, Outcome> {
        self.transactions.keys().filter_map(|row| Some((*row, self.outcome(*row)?))).collect()
    }

    /// Stores the outcomes of finished transactions, which would count as `Lost` once their server stops.
    fn note_outcomes(&mut self) {
        for (row, outcome) in self.outcomes() {
            if let Some(transaction) = self.transactions.get_mut(&row)
                && !matches!(outcome, Outcome::Open | Outcome::Waits)
            {
                transaction.ended = Some(outcome);
            }
        }
    }

    /// Writes a WAL record that is not a commit. It stands for a checkpoint or an open transaction's change.
    fn write_other(&mut self, m: usize) {
        let record = self.world.id();
        let Some(member) = self.world.members.get_mut(m) else { return };
        let Some(timeline) = member.primary().map(|primary| primary.timeline) else { return };
        if let Some(data) = &mut member.data {
            data.wal.append(record, timeline);
        }
    }

    /// Writes a checkpoint record, flushes it, and sends it to the standbys.
    fn checkpoint(&mut self, m: usize) {
        self.write_other(m);
        let end = self.data(m).map_or(0, |data| data.wal.end());
        if let Some(life) = self.world.members.get(m).and_then(Member::pg_life) {
            self.world.primary_flushed(m, life, end);
        }
    }

    /// Sets `synchronous_standby_names` on a running primary and reloads its configuration. Then runs a
    /// checkpoint, unless the checkpointer is suspended.
    pub fn set_names(&mut self, m: usize, names: Names) {
        self.world.set_names(m, names);
        if self.held.contains(&m) {
            // The call above has queued an event that puts the new value into effect. Incrementing `changes`
            // cancels that event, because the value must wait until the checkpointer runs again (P5).
            if let Some(primary) = self.world.primary_mut(m) {
                primary.changes += 1;
            }
        } else {
            self.checkpoint(m);
        }
        self.settle();
    }

    /// Suspends or resumes the checkpointer of a primary.
    pub fn hold_checkpointer(&mut self, m: usize, hold: bool) {
        if hold && !self.misreads(Misreading::NamesAtOnce) {
            self.held.insert(m);
        } else if self.held.remove(&m) {
            let member = self.world.members.get(m);
            let change = member.and_then(|member| Some((member.pg_life()?, member.primary()?.changes)));
            if let Some((pg, change)) = change {
                self.world.queue.push(self.world.now, Event::NamesInForce { m, pg, change });
            }
            self.settle();
        }
    }

    /// A fast shutdown: ends the sessions, writes a checkpoint, and waits for the standbys to receive it.
    pub fn stop(&mut self, m: usize) {
        self.note_outcomes();
        self.world.stop_fast(m);
        self.settle();
    }

    /// Kills every process of a server at once.
    pub fn kill(&mut self, m: usize) {
        self.note_outcomes();
        self.held.remove(&m);
        self.world.kill_postgres(m);
        self.settle();
    }

    /// Starts a stopped server without `standby.signal`, with `names` as `synchronous_standby_names`.
    pub fn start_primary(&mut self, m: usize, names: Names) {
        let newest = self.misreads(Misreading::NewestTimeline);
        let control = newest || self.data(m).is_some_and(|data| data.control == data.wal.timeline().0);
        if let Some(data) = self.world.data_mut(m) {
            data.signal = false;
        }
        if control {
            self.world.start_postgres(m, Some(names));
        } else {
            // The control file has an older timeline than the WAL. Crash recovery uses the older one (P24).
            self.world.start_postgres(m, None);
            self.settle();
            self.world.set_names(m, names);
        }
        self.settle();
    }

    pub fn start_standby(&mut self, m: usize, upstream: Option<usize>) {
        if let Some(data) = self.world.data_mut(m) {
            data.signal = true;
        }
        self.world.start_postgres(m, None);
        while self.world.members.get(m).is_some_and(|member| member.standby().is_none()) && self.world.step()
        {
        }
        match upstream {
            Some(p) => self.follow(m, p),
            None => self.settle(),
        }
    }

    /// Points the `primary_conninfo` of the running standby `m` at server `p`, and reloads.
    pub fn follow(&mut self, m: usize, p: usize) {
        let Some(upstream) = self.world.members.get(p) else { return };
        let boot = ha::Boot(p as u64 + 1);
        let upstream = Upstream { member: upstream.id(), boot, address: String::new(), epoch: Epoch(1) };
        self.world.attach(m, &upstream);
        self.settle();
    }

    /// Empties `primary_conninfo` of a running standby.
    pub fn detach(&mut self, m: usize) {
        self.world.detach(m);
        self.settle();
    }

    pub fn link(&mut self, a: usize, b: usize, up: bool) {
        for (from, to) in [(a, b), (b, a)] {
            if let Some(link) = self.world.net.link_mut(from, to) {
                link.up = up;
            }
        }
        self.settle();
    }

    pub fn linked(&self, a: usize, b: usize) -> bool {
        self.world.net.passes(a, b)
    }

    /// Promotes a standby. `above` is the number of timelines that planted history files make it skip (P11).
    pub fn promote(&mut self, m: usize, above: u32, names: Names) {
        let Some(timeline) = self.data(m).map(|data| data.wal.timeline().0 + 1 + above) else { return };
        self.world.plant(m, Timeline(timeline));
        self.world.promote(m, timeline, names);
        self.settle();
    }

    /// Rewinds the stopped server `m`, with the running primary `from` as the source.
    pub fn rewind(&mut self, m: usize, from: usize) {
        let Some(source) = self.data(from).cloned() else { return };
        let (copies, keeps) =
            (self.misreads(Misreading::RewindCopies), self.misreads(Misreading::RewindKeepsHistory));
        if let Some(data) = self.world.data_mut(m) {
            let planted = data.planted.clone();
            if copies {
                data.control = 0;
            }
            data.rewind_to(&source);
            if keeps {
                data.planted = planted;
            }
        }
    }

    /// Replaces the data directory of the stopped server `m` by a base backup of the running primary `from`.
    pub fn clone_from(&mut self, m: usize, from: usize) {
        self.checkpoint(from);
        self.settle();
        let Some(source) = self.data(from).cloned() else { return };
        if let Some(member) = self.world.members.get_mut(m) {
            member.data = Some(source.cloned());
        }
    }

    pub fn pause(&mut self, m: usize, pause: bool) {
        let now = self.world.now;
        let Some(member) = self.world.members.get_mut(m) else { return };
        let replayed = member.replayed(now);
        let takes = self.world.misreading != Some(Misreading::ReceivedIsReplayed);
        if let Some(standby) = member.standby_mut() {
            standby.stall = (pause && takes).then_some((u64::MAX, replayed));
        }
        self.settle();
    }

    pub fn is_paused(&self, m: usize) -> bool {
        self.world.members.get(m).and_then(Member::standby).is_some_and(StandbyState::is_paused)
    }

    /// Suspends or resumes every process of a server, like SIGSTOP and SIGCONT.
    pub fn freeze(&mut self, m: usize, freeze: bool) {
        let now = self.world.now;
        let Some(member) = self.world.members.get_mut(m) else { return };
        if freeze {
            member.pg_frozen = now + FREEZE_TIME;
            // Advance the time by less than the replication timeout, so that the frozen server keeps its
            // stream and is still sent new WAL.
            self.run_until(now + SECOND);
        } else {
            let end = member.pg_frozen;
            self.run_until(end);
            self.settle();
        }
    }

    pub fn is_frozen(&self, m: usize) -> bool {
        self.world.members.get(m).is_some_and(|member| member.pg_frozen > self.world.now)
    }

    pub fn data(&self, m: usize) -> Option<&Data> {
        self.world.data(m)
    }

    pub fn doing(&self, m: usize) -> Doing {
        let Some(member) = self.world.members.get(m) else { return Doing::Down };
        match member.pod.as_ref().map(|pod| &pod.state) {
            Some(PostgresState::Primary(_)) => Doing::Primary,
            Some(PostgresState::Standby(_)) => {
                let consistent =
                    member.data.as_ref().is_some_and(|data| data.wal.end() >= data.consistent_at);
                if consistent { Doing::Standby } else { Doing::Recovering }
            }
            Some(PostgresState::Starting(_)) => Doing::Recovering,
            Some(PostgresState::Down) | None => Doing::Down,
        }
    }

    /// The upstream in the `primary_conninfo` of the running standby `m`.
    pub fn upstream(&self, m: usize) -> Option<usize> {
        let upstream = self.world.members.get(m)?.standby()?.upstream.as_ref()?;
        usize::try_from(upstream.boot.0).ok()?.checked_sub(1)
    }

    /// Whether the WAL of server `m` holds a record that the WAL of server `from` lacks.
    pub fn diverges(&self, m: usize, from: usize) -> bool {
        let (Some(ours), Some(theirs)) = (self.data(m), self.data(from)) else { return false };
        ours.wal.common(&theirs.wal) < ours.wal.end()
    }

    /// Whether the WAL of `a` and `b` diverges within one timeline. PostgreSQL cannot detect this (P11, P24).
    pub fn conflicts(&self, a: usize, b: usize) -> bool {
        let (Some(a), Some(b)) = (self.data(a), self.data(b)) else { return false };
        let common = a.wal.common(&b.wal);
        match (a.wal.at(common + 1), b.wal.at(common + 1)) {
            (Some(a), Some(b)) => a.timeline == b.timeline,
            _ => false,
        }
    }

    pub fn seen(&self, m: usize) -> ServerObservation {
        self.seen_without(m, &BTreeSet::new())
    }

    /// Like `seen`, but as if the rows in `hidden` were invisible.
    pub fn seen_without(&self, m: usize, hidden: &BTreeSet<u32>) -> ServerObservation {
        let doing = self.doing(m);
        let (now, nothing) = (self.world.now, Data::default());
        let data = self.data(m).unwrap_or(&nothing);
        let mut seen = ServerObservation {
            doing,
            timeline: None,
            control: data.control,
            rows: BTreeSet::new(),
            history: Vec::new(),
            streams_from: None,
            flushed: BTreeMap::new(),
        };
        let Some(member) = self.world.members.get(m) else { return seen };
        let end = match doing {
            Doing::Down | Doing::Recovering => return seen,
            Doing::Standby => member.replayed(now),
            Doing::Primary => data.wal.flushed,
        };
        let hides = doing == Doing::Standby && self.misreads(Misreading::WaitingIsHidden);
        let waits = |at: usize| {
            let anywhere = self.world.members.iter().filter_map(Member::primary);
            member.primary().is_some_and(|primary| primary.waiting.contains(&at))
                || (hides && anywhere.flat_map(|primary| &primary.waiting).any(|waiting| *waiting == at))
        };
        let mut last = data.wal.records.first().map_or(1, |rec| rec.timeline);
        for (index, rec) in data.wal.records.iter().enumerate().take(end) {
            if rec.timeline != last {
                seen.history.push((last, seen.rows.len()));
                last = rec.timeline;
            }
            if let Some(row) = self.rows.get(&rec.id).filter(|row| !waits(index + 1) && !hidden.contains(row))
            {
                seen.rows.insert(*row);
            }
        }
        seen.timeline = Some(member.primary().map_or(last, |primary| primary.timeline));
        if let Some(standby) = member.standby() {
            let conn = standby.conn.and_then(|conn| self.world.conns.get(&conn));
            seen.streams_from = conn.map(|conn| conn.primary);
        }
        for (incarnation, sender) in member.primary().iter().flat_map(|primary| &primary.senders) {
            let standby = self.world.members.iter().position(|s| s.promise.incarnation == *incarnation);
            let reached = data.wal.records.iter().take(sender.flushed.unwrap_or(0));
            let rows = reached.filter(|rec| self.rows.contains_key(&rec.id)).count();
            seen.flushed.extend(standby.map(|standby| (standby, rows)));
        }
        seen
    }

    fn misreads(&self, misreading: Misreading) -> bool {
        self.world.misreading == Some(misreading)
    }

    /// Runs the model until all delays and timeouts have passed.
    fn settle(&mut self) {
        self.run_until(self.world.now + SETTLE_TIME);
    }

    fn run_until(&mut self, end: u64) {
        // Time advances only with events, so queue a dummy at `end`: a keepalive for a nonexistent stream.
        self.world.queue.push(end, Event::Keepalive { conn: u64::MAX });
        let everybody: Vec<Incarnation> = (0..self.count()).map(|m| self.incarnation(m)).collect();
        while self.world.now < end && self.world.step() {
            for member in &mut self.world.members {
                if let Some(primary) = member.primary_mut().filter(|p| p.prepared.len() < everybody.len()) {
                    primary.prepared.extend(&everybody);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorum(servers: &ModelServers, of: &[usize]) -> Names {
        Names::Quorum { members: of.iter().map(|m| servers.incarnation(*m)).collect(), acks: 1 }
    }

    fn write(servers: &mut ModelServers, row: u32, m: usize) -> Outcome {
        servers.begin(row, m);
        servers.commit(row, false);
        servers.outcome(row).unwrap()
    }

    #[test]
    fn p1_a_waiting_commit_is_seen_by_the_standby_only() {
        let mut servers = ModelServers::new(3, 1, None);
        servers.set_names(0, quorum(&servers, &[2]));
        assert_eq!(write(&mut servers, 1, 0), Outcome::Committed);
        servers.link(2, 0, false);
        assert_eq!(write(&mut servers, 2, 0), Outcome::Waits);
        assert_eq!(servers.seen(0).rows, BTreeSet::from([1]));
        assert_eq!(servers.seen(1).rows, BTreeSet::from([1, 2]));
        assert_eq!(servers.seen(2).rows, BTreeSet::from([1]));
        servers.link(2, 0, true);
        assert_eq!(servers.outcome(2), Some(Outcome::Committed));
    }

    #[test]
    fn a_promotion_forks_and_the_former_primary_rewinds() {
        let mut servers = ModelServers::new(2, 2, None);
        servers.link(1, 0, false);
        assert_eq!(write(&mut servers, 1, 0), Outcome::Committed);
        servers.promote(1, 1, Names::Alone);
        assert_eq!(servers.seen(1).timeline, Some(3));
        assert_eq!(servers.seen(1).history, [(1, 0)]);
        servers.link(1, 0, true);
        servers.kill(0);
        assert!(servers.diverges(0, 1) && !servers.conflicts(0, 1));
        servers.rewind(0, 1);
        servers.start_standby(0, Some(1));
        assert_eq!(write(&mut servers, 2, 1), Outcome::Committed);
        assert_eq!(servers.seen(0).rows, BTreeSet::from([2]));
        assert_eq!(servers.seen(1).flushed, BTreeMap::from([(0, 1)]));
    }
}

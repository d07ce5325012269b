//! Checks the invariants of `docs/development/protocol.md` against the true state of the simulated world.
//!
//! The main check keeps a list of the WAL records that clients rely on. The list ends at the last commit that
//! was acknowledged or that a client could read. Every later leader must have all of these WAL records, in
//! the same order (S1, S8, S3). Each other invariant is checked at the event that could break it.

pub(crate) mod asynchronous;
mod authority;
mod clients;
mod electorate;
mod forced_promotion;
pub mod limits;
mod logical;
mod major_upgrade;
pub(crate) mod pools;
mod record;
mod report;
mod serving;
mod two_copies;

use std::collections::{BTreeMap, BTreeSet};

use ha::{
    Boot, Bootstrap, DurabilityMode, Epoch, Incarnation, MemberId, MemberName, Names, Phase, Position,
    Timeline, Upstream,
};

use crate::dice::SECOND;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Oracle {
    /// The ids of the WAL records that clients may rely on, from the beginning of the log.
    pub relied_on: Vec<u64>,
    pub acknowledged: u64,
    /// The first case that this world has reached and that the protocol does not cover.
    pub limit: Option<limits::Limit>,
    /// The user has chosen to let the leader commit alone, and it has had no standby since.
    may_commit_alone: bool,
    /// The last member that tried to begin a term did so under `whenShort: continue`.
    prefers_availability: bool,
    /// A second list of acknowledged commits, kept so that a bug in `relied_on` cannot hide a loss.
    notes: clients::ClientNotes,
    /// When the last commit was acknowledged.
    pub acknowledged_at: u64,
    /// The LSN of the last acknowledged commit.
    pub(crate) acknowledged_to: usize,
    /// The member that acknowledged the last commit.
    pub(crate) acknowledged_on: Option<usize>,
    /// The total duration of all gaps of more than one second between acknowledgements.
    pub gaps: u64,
    acknowledged_by: Option<(Epoch, Boot)>,
    /// The number of won elections, including forced ones.
    pub elections: u64,
    /// The number of epochs that began.
    pub epochs: u64,
    seals: BTreeMap<Incarnation, Seal>,
    /// The writer of each timeline of each major.
    timelines: BTreeMap<(u16, u32), MemberId>,
    /// The highest epoch that a member had sealed for or led, and then forgot because its volume went back.
    lost_seal: Option<Epoch>,
    followed: BTreeMap<(Incarnation, Epoch), (Incarnation, Boot)>,
    published: Epoch,
    /// For each life, the last epoch that it began as leader.
    led: BTreeMap<Boot, Epoch>,
    /// Forced promotions that humans asked for and that have not happened yet.
    asked: BTreeSet<(MemberName, Epoch)>,
    /// The epoch of the newest forced promotion.
    forced: Option<Epoch>,
    pub forced_terms: u64,
    /// When each epoch began, and whether it was committed.
    terms: BTreeMap<Epoch, (u64, bool)>,
    /// The number of WAL records that forced promotions lost although clients relied on them.
    pub given_up: u64,
    /// Whether the operator has ever restored a deleted record in this world.
    put_back: bool,
    two_primaries_since: Option<(BTreeSet<usize>, u64)>,
    /// When the switchover in the record was announced.
    pub(crate) planned_at: Option<u64>,
    /// For each incarnation, the first volume that had it.
    volumes: BTreeMap<Incarnation, u64>,
    /// For each running primary, the last time that the API server or peers could confirm it as leader.
    confirmed: BTreeMap<usize, authority::Confirmed>,
    /// The first WAL record that each life wrote after it last left recovery.
    first_records: BTreeMap<Boot, u64>,
}

#[derive(Debug, Clone, Copy)]
struct Seal {
    below: Epoch,
    end: Position,
}

impl World {
    pub fn check(&mut self) {
        self.check_volumes();
        self.check_seals();
        self.check_one_primary();
        self.check_cut_off_primaries();
        self.check_held_copies();
    }

    /// Checks that seals are durable and only grow (I3). `oracle.seals` also keeps the seals of lost volumes.
    fn check_seals(&mut self) {
        let mut broken = None;
        for member in self.members.iter().filter(|member| !member.zombie) {
            let below = member.promise.sealed_below;
            let end = member.data.as_ref().map(|data| data.wal.position());
            let seal = self
                .oracle
                .seals
                .entry(member.promise.incarnation)
                .or_insert(Seal { below, end: Position { timeline: Timeline(0), lsn: ha::Lsn(0) } });
            if below < seal.below {
                broken = Some(format!("I3: {} took back its seal {} for {below}", member.name, seal.below));
            }
            seal.below = below;
            if let Some(end) = end {
                seal.end = end;
            }
        }
        if let Some(broken) = broken {
            self.report_violation(broken);
        }
    }

    /// Checks that two open gates overlap for at most `settings.fence` plus a margin. After that time, a
    /// leader that nobody confirms must have stopped itself. Frozen members are exempt (I15).
    fn check_one_primary(&mut self) {
        let now = self.now;
        let open: BTreeSet<usize> = (0..self.members.len())
            .filter(|m| {
                self.members.get(*m).is_some_and(|member| {
                    member.agent_frozen <= now && member.pg_frozen <= now && member.has_open_gate()
                }) && !self.is_unaware_of_force(*m)
            })
            .collect();
        if open.len() < 2 {
            self.oracle.two_primaries_since = None;
            return;
        }
        match &self.oracle.two_primaries_since {
            Some((known, since)) if *known == open => {
                let fence = u64::try_from(self.settings.fence.as_nanos()).unwrap_or(u64::MAX);
                // Allow for a clock that runs 5 % slow, and for the delay until the next decision.
                let usual = fence + fence / 20 + 2 * SECOND + SECOND / 2;
                // A frozen supervisor cannot stop its primary, so allow time for the liveness probe to fail.
                // One that resumes before that starts an agent, which needs the usual time.
                let hung =
                    |m: &usize| self.members.get(*m).is_some_and(|it| it.supervisor_frozen + usual > now);
                let probe = if open.iter().any(hung) { self.liveness_timeout() } else { 0 };
                if now - since > usual.max(probe) {
                    self.report_violation(format!(
                        "I15: {open:?} have been primaries with open gates for too long"
                    ));
                }
            }
            _ => self.oracle.two_primaries_since = Some((open, now)),
        }
    }

    /// The newest record ever written, even if it has since been overwritten with an older backup.
    pub(crate) fn newest(&self) -> &ha::Record {
        self.api.newest.as_ref().unwrap_or(&self.api.record)
    }

    /// The recorded leader's index.
    pub fn leader(&self) -> Option<usize> {
        let leader = self.newest().leader.as_ref()?.member();
        let boot = self.newest().leader.as_ref()?.boot;
        let life = self.members.iter().position(|member| {
            member.pod.as_ref().is_some_and(|pod| pod.boot == boot && pod.beat != u64::MAX)
        });
        life.or_else(|| self.members.iter().position(|member| member.id() == leader))
    }

    /// Whether the record names the current life of member `m` as leader.
    fn names_life_of(&self, m: usize) -> bool {
        let boot = self.boot(m);
        boot.is_some() && self.newest().leader.as_ref().map(|leader| leader.boot) == boot
    }

    /// Reports a violation of `rule` if this member's log lacks a WAL record that clients rely on.
    fn must_hold_all(&mut self, m: usize, rule: &str) {
        if self.settings.mode == DurabilityMode::Async {
            return;
        }
        let Some(data) = self.data(m) else { return };
        // Comparing the last WAL record is enough: two logs that share it also share everything before it.
        let all = self.oracle.relied_on.len();
        if data.wal.at(all).map(|rec| rec.id) == self.oracle.relied_on.last().copied() {
            return;
        }
        let ids = data.wal.records.iter().map(|rec| rec.id);
        let agree = self.oracle.relied_on.iter().copied().zip(ids).take_while(|(a, b)| a == b).count();
        self.report_violation(format!(
            "{rule}: pg-{m} leads with {agree} of {all} records that are relied on"
        ));
    }

    /// Notes that clients may now rely on this member's log up to `end`.
    fn rely_on(&mut self, m: usize, end: usize, rule: &str) {
        if self.settings.mode == DurabilityMode::Async {
            return;
        }
        let mut contradiction = None;
        let Some(data) = self.members.get(m).and_then(|member| member.data.as_ref()) else { return };
        let known = self.oracle.relied_on.len();
        let agrees = data.wal.at(known.min(end)).map(|rec| rec.id)
            == known.min(end).checked_sub(1).and_then(|last| self.oracle.relied_on.get(last)).copied();
        let from = if agrees { known.min(end) } else { 0 };
        for (index, rec) in data.wal.records.iter().enumerate().take(end).skip(from) {
            match self.oracle.relied_on.get(index) {
                Some(known) if *known == rec.id => {}
                Some(_) => {
                    contradiction = Some(index);
                    break;
                }
                None => self.oracle.relied_on.push(rec.id),
            }
        }
        if let Some(index) = contradiction {
            self.report_violation(format!(
                "{rule}: pg-{m} served at {end} what contradicts record {index} served before"
            ));
        }
        if let Some(leader) = self.leader().filter(|it| *it != m && !self.has_lost_wal_of(*it, self.newest()))
        {
            self.must_hold_all(leader, rule);
        }
    }

    /// Checks an acknowledged commit (I1, S1, S3).
    pub fn judge_acknowledged(&mut self, m: usize, at: usize, names: &Names) {
        let gap = self.now.saturating_sub(self.oracle.acknowledged_at);
        if gap > SECOND {
            self.oracle.gaps += gap;
        }
        self.oracle.acknowledged += 1;
        self.oracle.acknowledged_at = self.now;
        self.oracle.acknowledged_to = at;
        self.oracle.acknowledged_on = Some(m);
        if self.is_forced_out(m) {
            self.oracle.given_up += 1;
            return;
        }
        self.check_one_acknowledges(m);
        if *names == Names::Alone {
            self.judge_lone_commit(m, at);
        }
        self.judge_acknowledgers(m, at, names);
        let Some(rec) = self.members.get(m).and_then(|member| member.data.as_ref()?.wal.at(at)) else {
            return;
        };
        self.oracle.notes.acknowledged(rec.id, self.ids);
        if self.names_life_of(m) && !self.is_recorded(names) {
            self.report_violation(format!(
                "I1: pg-{m} acknowledged {at} by {names:?}, no electorate of the record"
            ));
        }
        if let Names::Quorum { members, acks } = names {
            let holders = self.holders(members, at, rec);
            if holders < *acks as usize {
                self.report_violation(format!(
                    "I1: pg-{m} acknowledged {at}, flushed by {holders} of {acks}"
                ));
            }
        }
        if self.oracle.relied_on.len() >= at {
            if self.oracle.relied_on.get(at - 1) != Some(&rec.id) {
                self.report_violation(format!(
                    "S1: pg-{m} acknowledged {at} where another record is relied on"
                ));
            }
            return;
        }
        self.rely_on(m, at, "S1");
    }

    /// In asynchronous mode, checks that the old primary stops acknowledging before the new one starts. A
    /// process that has just resumed from a freeze is exempt (§1.2, A1).
    fn check_one_acknowledges(&mut self, m: usize) {
        if self.settings.mode == DurabilityMode::Quorum {
            return;
        }
        let Some(member) = self.members.get(m) else { return };
        let Some(boot) = member.boot() else { return };
        let Some(epoch) = member.primary().map(|primary| primary.epoch) else { return };
        let thawed = self.now.saturating_sub(member.thawed) < 3 * SECOND;
        match self.oracle.acknowledged_by {
            Some((newest, by)) if newest > epoch && by != boot && !thawed => {
                self.report_violation(format!(
                    "A1: pg-{m} acknowledges in epoch {epoch} after epoch {newest} did"
                ));
            }
            Some((newest, _)) if newest > epoch => {}
            _ => self.oracle.acknowledged_by = Some((epoch, boot)),
        }
    }

    /// Checks the opening of a gate. Clients can now read everything that the server had when it became a
    /// primary, and the first WAL record that it wrote afterward (P6, I13, S8).
    pub fn judge_opened(&mut self, m: usize) {
        let Some(first) = self.members.get(m).and_then(|member| Some(member.primary()?.first)) else {
            return;
        };
        // These two checks apply only to the current leader. A leader that was replaced while frozen is
        // allowed to open its gate, because it shows only old data.
        if self.names_life_of(m) {
            self.judge_gate(m);
            if self.newest().electorates.iter().all(|it| it.members.is_empty()) {
                self.judge_lone_commit(m, first);
            }
            self.must_hold_all(m, "S1");
        }
        if !self.is_forced_out(m) {
            self.rely_on(m, first, "S8");
        }
        if let Some(primary) = self.primary_mut(m) {
            primary.visible = primary.visible.max(first);
        }
    }

    /// Checks that a member is promoted at exactly the WAL position with which it won the election (I5).
    pub fn judge_promoted(&mut self, m: usize) {
        let Some(member) = self.members.get(m) else { return };
        let (Some(data), Some(record)) = (&member.data, &member.promise.last_record) else { return };
        let (end, won) = (data.wal.end() as u64, record.fork_lsn.map(|lsn| lsn.0));
        if record.names(&member.id()) && won.is_some_and(|won| won != end) {
            self.report_violation(format!(
                "I5: pg-{m} is promoted at {end}, and was elected at {}",
                won.unwrap_or(0)
            ));
        }
    }

    /// Checks that a client reads from primary `m` only what `oracle.relied_on` contains (S8).
    pub fn judge_read(&mut self, m: usize, visible: usize) {
        if self.settings.mode == DurabilityMode::Async || visible == 0 || self.is_forced_out(m) {
            return;
        }
        let Some(rec) = self.members.get(m).and_then(|member| member.data.as_ref()?.wal.at(visible)) else {
            return;
        };
        if self.oracle.relied_on.get(visible - 1) != Some(&rec.id) {
            self.report_violation(format!("S8: pg-{m} shows {visible}, which a later primary lacks"));
        }
    }

    /// Checks that a timeline has only one writer (I11).
    pub fn judge_timeline(&mut self, m: usize, timeline: u32, id: &MemberId) {
        let key = (self.data(m).map_or(0, |data| data.major), timeline);
        if let Some(other) = self.oracle.timelines.insert(key, id.clone()).filter(|other| other != id) {
            self.report_violation(format!("I11: timeline {timeline} was {other}'s and is now {id}'s"));
        }
    }

    /// Called when a server leaves recovery. Remembers the first WAL record that the server writes, and
    /// checks the server's `synchronous_standby_names`.
    pub(crate) fn judge_started(&mut self, m: usize, record: u64, names: &Names) {
        if let Some(pod) = self.members.get(m).and_then(|member| member.pod.as_ref()) {
            self.oracle.first_records.insert(pod.boot, record);
        }
        self.judge_named(m, names);
    }

    /// Checks that no member follows two leaders in one epoch (S7).
    pub fn judge_followed(&mut self, m: usize, upstream: &Upstream, epoch: Epoch) {
        let Some(member) = self.members.get(m) else { return };
        let key = (member.promise.incarnation, epoch);
        let now = (upstream.member.incarnation, upstream.boot);
        let old = *self.oracle.followed.entry(key).or_insert(now);
        if old != now {
            self.report_violation(format!("S7: pg-{m} followed two upstreams in epoch {epoch}"));
        }
    }

    /// Checks that the write route (the endpoint of the write Service) never goes back to an older epoch
    /// (S5).
    pub fn judge_published(&mut self, epoch: Epoch) {
        if epoch < self.oracle.published {
            self.report_violation(format!("S5: the write route went back to epoch {epoch}"));
        }
        self.oracle.published = self.oracle.published.max(epoch);
    }

    /// Forgets the write route's epoch, because that epoch was deleted with the EndpointSlice (S5).
    pub fn judge_route_deleted(&mut self) {
        self.oracle.published = Epoch(0);
    }

    /// Checks that it is safe to wipe the data directory of member `m`. In a running cluster, the leader must
    /// never be wiped. A standby in an electorate may be wiped only if its copy is already unusable and the
    /// leader has all WAL that clients rely on. Every other wipe is allowed (S6).
    pub fn judge_wiped(&mut self, m: usize) {
        let Some(member) = self.members.get(m) else { return };
        let id = member.id();
        let record = self.newest();
        let needed = record.phase == Phase::Running
            && (record.names(&id) || record.electorates.iter().any(|e| e.members.contains(&id)));
        // A rewind makes a copy unusable until the copy is consistent again. The cluster's first copy (from
        // initdb or a backup) is unusable until the record names its member as leader.
        let half = member.promise.rewinding
            || member.promise.catching_up.is_some()
            || member.promise.bootstrap == Bootstrap::Unrecorded;
        let leads = record.names(&id);
        // A zombie is a member's old server that keeps running beside the new one, on its own copy of the
        // volume. If a zombie of the leader has ended, skip the check of the leader's log. The zombie may
        // have acknowledged commits that the leader's volume lacks. This wipe did not cause that loss, and a
        // human must handle it (§2).
        let gone =
            self.members.iter().any(|life| life.zombie && life.pod.is_none() && record.names(&life.id()));
        if needed && (!half || leads) {
            self.report_violation(format!("S6: pg-{m} is wiped while the record rests on it"));
        } else if let Some(leader) =
            self.leader().filter(|it| needed && !gone && !self.has_lost_wal_of(*it, record))
        {
            self.must_hold_all(leader, "S6");
        }
    }
}

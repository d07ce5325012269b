//! Models a shadow's driver: the receiver that fills the spool, and the release of WAL on schedule.

use ha::{Bootstrap, Decision, Lsn, Position, Role, Spool, Upstream, View};

use crate::member::{Agent, Member};
use crate::wal::Wal;
use crate::world::World;

/// The number of WAL records in a segment.
const SEGMENT: usize = 16;

/// What a user has asked of a shadow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replay {
    Delayed,
    Hold,
    /// Replay the commits up to this time, and hold there.
    Until(u64),
}

/// A running `pg_receivewal`. It ends with its connection, and with its agent.
#[derive(Debug, Clone)]
pub struct Receiver {
    from: Upstream,
    /// The run of PostgreSQL that it has connected to, if it has.
    connected: Option<u64>,
}

impl World {
    /// What the user has asked of member `m`, and its delay. `None` unless its pod is a shadow's.
    pub(crate) fn replay_of(&self, m: usize) -> Option<(Replay, u64)> {
        let is_shadow = self.members.get(m)?.role() == Role::Shadow;
        self.pool(m).filter(|_| is_shadow).map(|pool| (pool.replay, pool.delay))
    }

    pub(crate) fn is_held(&self, m: usize) -> bool {
        self.replay_of(m).is_some_and(|(replay, _)| replay != Replay::Delayed)
    }

    pub(crate) fn spool_view(&self, m: usize) -> Option<Spool> {
        let (replay, _) = self.replay_of(m)?;
        let (pools, member) = (self.pools.as_ref()?, self.members.get(m)?);
        let data = member.data.as_ref()?;
        let spool = data.spool.as_ref()?;
        let waiting = spool.records.get(data.wal.end()..).unwrap_or_default();
        let mut end = if waiting.is_empty() { data.wal.position() } else { spool.position() };
        if pools.rough_spool_end && !waiting.is_empty() {
            end.lsn = Lsn(end.lsn.0.next_multiple_of(SEGMENT as u64));
        }
        Some(Spool {
            released: data.wal.position(),
            end,
            // The model removes WAL by the record, so it does not round down to a segment here either.
            resumes_at: spool.position().lsn,
            receiving: member.agent()?.receiver.as_ref().map(|receiver| receiver.from.clone()),
            full: member.full_until > self.now,
            exhausted: waiting.iter().all(|rec| pools.oracle.committed_at(rec.id).is_none()),
            advancing: matches!(replay, Replay::Until(_)),
        })
    }

    pub(crate) fn start_receiver(&mut self, m: usize, life: u64, from: &Upstream) {
        let now = self.now;
        let Some(member) = self.members.get_mut(m) else { return };
        let promise = &mut member.promise;
        if member.full_until > now || promise.sealed_below.max(promise.last_epoch) > from.epoch {
            return;
        }
        promise.last_epoch = from.epoch;
        if let Some(agent) = member.agent_mut(life) {
            agent.receiver = Some(Receiver { from: from.clone(), connected: None });
        }
    }

    /// Deletes the spool's segments from that of `to` on.
    pub(crate) fn trim_spool(&mut self, m: usize, to: Position) {
        self.end_receiver(m);
        let Some(data) = self.data_mut(m) else { return };
        let keep = (usize::try_from(to.lsn.0).unwrap_or(usize::MAX) / SEGMENT * SEGMENT).max(data.wal.end());
        if let Some(spool) = &mut data.spool {
            spool.records.truncate(keep);
            self.count(|counts| &mut counts.spools_trimmed);
        }
    }

    pub(crate) fn end_receiver(&mut self, m: usize) {
        if let Some(agent) = self.pod_mut(m).and_then(|pod| pod.agent.as_mut()) {
            agent.receiver = None;
        }
    }

    /// Does what a shadow's driver does beside the actions of `decision`.
    pub(crate) fn feed_shadow(&mut self, m: usize, view: &View, decision: &Decision) {
        let Some(member) = self.members.get_mut(m) else { return };
        let is_running = member.standby().is_some() && member.promise.bootstrap == Bootstrap::Member;
        let Some(data) = &mut member.data else { return };
        if view.role != Role::Shadow {
            data.spool = None;
            return;
        }
        // The first release point is the end of the copy's log, which is known once PostgreSQL has started.
        if is_running && data.spool.is_none() {
            data.spool = Some(data.wal.clone());
        }
        if let Some(limit) = decision.release_up_to {
            self.release(m, view, limit);
        }
        if self.receive(m).is_none() {
            self.end_receiver(m);
        }
    }

    /// Releases the commits that are due, up to `limit`.
    fn release(&mut self, m: usize, view: &View, limit: Position) -> Option<()> {
        let (replay, delay) = self.replay_of(m)?;
        // A volume that had damaged WAL in a former role still has it, and replay stands at that record.
        let member = self.members.get(m).filter(|member| member.promise.damaged_wal_end.is_none())?;
        let is_full = member.full_until > self.now;
        let target = match replay {
            Replay::Until(time) => time,
            _ if is_full && !self.world_rules.delay_when_full => self.now,
            // `ha::decide` gives no limit during a plain hold.
            Replay::Delayed | Replay::Hold => self.now.saturating_sub(delay),
        };
        let (oracle, data) = (&self.pools.as_ref()?.oracle, self.data(m)?);
        let allowed = data.spool.as_ref()?.records.iter().take(usize::try_from(limit.lsn.0).ok()?);
        let waiting = allowed.enumerate().skip(data.wal.end());
        let commits = waiting.filter_map(|(index, rec)| Some((index, oracle.committed_at(rec.id)?)));
        let (last, _) = commits.take_while(|(_, at)| *at <= target).last()?;
        let released = data.spool.as_ref()?.records.get(data.wal.end()..=last)?.to_vec();
        self.judge_released(m, view, &released);
        let wal = &mut self.data_mut(m)?.wal;
        wal.records.extend(released);
        wal.flushed = wal.end();
        if replay != Replay::Delayed {
            self.count(|counts| &mut counts.advances);
        }
        Some(())
    }

    /// Appends the WAL that the upstream has flushed to the spool. Returns `None` if the receiver ends.
    fn receive(&mut self, m: usize) -> Option<()> {
        let member = self.members.get(m).filter(|member| member.full_until <= self.now)?;
        let receiver = member.agent()?.receiver.as_ref()?;
        let p = self.members.iter().position(|other| other.boot() == Some(receiver.from.boot))?;
        let source = self.members.get(p)?;
        let (primary, pg, theirs) = (source.primary()?, source.pg_life()?, source.data.as_ref()?);
        let spool = member.data.as_ref()?.spool.as_ref()?;
        if !self.net.passes(m, p) || !self.net.passes(p, m) || source.pg_frozen > self.now {
            // An open connection waits for the upstream, however long that takes.
            return receiver.connected.filter(|known| *known == pg).map(drop);
        }
        let from = match receiver.connected {
            Some(known) => (known == pg).then_some(spool.end())?,
            None if primary.prepared.contains(&member.promise.incarnation) => {
                resume_at(spool, &theirs.wal).filter(|_| spool.end() >= theirs.begins)?
            }
            None => return None,
        };
        let more = theirs.wal.records.get(from..theirs.wal.flushed)?.to_vec();
        let spool = self.data_mut(m)?.spool.as_mut()?;
        spool.records.truncate(from);
        spool.records.extend(more);
        self.pod_mut(m)?.agent.as_mut()?.receiver.as_mut()?.connected = Some(pg);
        Some(())
    }

    /// Whether the shadow `m` is connected to the running PostgreSQL of `leader`.
    pub(crate) fn receives_from(&self, m: usize, leader: usize) -> bool {
        let connected = |agent: &Agent| agent.receiver.as_ref()?.connected;
        let pg = self.members.get(m).and_then(Member::agent).and_then(connected);
        pg.is_some() && pg == self.members.get(leader).and_then(Member::pg_life)
    }
}

/// From where a new receiver writes. It asks for the whole open segment again, so the upstream accepts it even
/// if the logs fork within that segment.
fn resume_at(spool: &Wal, upstream: &Wal) -> Option<usize> {
    let common = spool.common(upstream).min(upstream.flushed);
    (common >= spool.end() / SEGMENT * SEGMENT).then_some(common)
}

//! Single steps of the PostgreSQL model. The simulator uses them, and `tests/differential` runs them through
//! `servers.rs` to compare them with real servers.

use ha::Upstream;

use crate::dice::MS;
use crate::event::Event;
use crate::member::Data;
use crate::misreading::Misreading;
use crate::world::World;

impl World {
    /// Appends a commit to the WAL of primary `m`. `record` is the commit's ID, and `flush` is the delay
    /// until it is flushed. A `weak` commit waits for no standby, as with `synchronous_commit = local`.
    /// Returns the commit's end position, or `None` if the write failed.
    pub(crate) fn commit_on(&mut self, m: usize, record: u64, weak: bool, flush: u64) -> Option<usize> {
        let now = self.now;
        let weak = weak && self.misreading != Some(Misreading::WeakCommitsWait);
        let member = self.members.get_mut(m)?;
        let pg = member.pg_life()?;
        let timeline = member.primary().map(|primary| primary.timeline)?;
        if member.full_until > now {
            self.say(|| format!("pg-{m} PANIC: no space left for WAL"));
            self.kill_postgres(m);
            return None;
        }
        let data = member.data.as_mut()?;
        data.wal.append(record, timeline);
        let to = data.wal.end();
        if let Some(primary) = member.primary_mut().filter(|_| !weak) {
            primary.waiting.insert(to);
        }
        self.note_commit(record);
        self.later(flush, Event::PrimaryFlush { m, pg, to });
        Some(to)
    }

    /// Returns the leader, from which a rewound member must stream WAL to become consistent. `None` if the
    /// leader's timeline has changed since the rewind, or if the member's promise is newer than the record.
    pub(crate) fn catch_up_from(&self, m: usize) -> Option<Upstream> {
        let member = self.members.get(m)?;
        let timeline = member.promise.catching_up?;
        let record = member.known_record()?;
        let leader = record.leader.as_ref().filter(|_| record.timeline == timeline)?;
        let allowed =
            member.promise.sealed_below <= record.epoch && member.promise.last_epoch <= record.epoch;
        allowed.then(|| Upstream {
            member: leader.member(),
            boot: leader.boot,
            address: String::new(),
            epoch: record.epoch,
        })
    }

    /// Writes this upstream to `primary_conninfo` and reloads the running standby.
    pub(crate) fn attach(&mut self, m: usize, upstream: &Upstream) {
        let Some(member) = self.members.get_mut(m) else { return };
        let Some(pg) = member.pg_life() else { return };
        let mut close = None;
        if let Some(standby) = member.standby_mut() {
            let same = standby
                .upstream
                .as_ref()
                .is_some_and(|old| old.member == upstream.member && old.boot == upstream.boot);
            close = standby.conn.filter(|_| !same);
            standby.upstream = Some(upstream.clone());
            standby.upstreams += 1;
            standby.end = None;
        }
        if let Some(conn) = close {
            self.close(conn);
        }
        self.later(5 * MS, Event::Connect { m, pg });
    }

    /// Empties `primary_conninfo` and reloads the running standby. Its walreceiver usually ends at once. If
    /// replay is blocked, the walreceiver lingers and keeps acknowledging (P13).
    pub(crate) fn detach(&mut self, m: usize) {
        let lingers = !self.calm && self.dice.permille(150);
        let ends = if lingers { self.dice.millis(5, 800) } else { 0 };
        let Some(member) = self.members.get_mut(m) else { return };
        let standby = member.standby_mut().map(|standby| {
            standby.upstream = None;
            standby.upstreams += 1;
            standby.end = None;
            standby.conn
        });
        if let (Some(Some(conn)), true) = (standby, self.world_rules.seal_stops_stream) {
            if lingers {
                self.later(ends, Event::Hangup { conn });
            } else {
                self.close(conn);
            }
        }
    }
}

/// The number of WAL records between the last common checkpoint of two logs and the point where they fork.
const CHECKPOINT_DISTANCE: usize = 5;

impl Data {
    /// Models `pg_rewind` of this stopped server's directory. `source` is the directory of a running primary.
    /// Does nothing if the two control files show the same timeline, even if the logs differ (P22).
    pub(crate) fn rewind_to(&mut self, source: &Self) {
        if self.control == source.control {
            return;
        }
        let common = self.wal.common(&source.wal);
        self.backup_label = self.wal.at(common).map(|rec| rec.timeline);
        // The next start replays the source's WAL from the last common checkpoint, and fails if the source
        // has already removed that WAL.
        self.unstartable = source.begins > 0 && common < source.begins + CHECKPOINT_DISTANCE;
        self.begins = source.begins;
        self.wal.records.truncate(common);
        let further = source.wal.flushed - common.min(source.wal.flushed);
        self.wal.records.extend(source.wal.records.iter().skip(common).take(further));
        self.wal.flushed = self.wal.end();
        // The directory becomes consistent at the source's insert position. WAL that the source has not
        // flushed yet is not copied, and must be streamed.
        self.consistent_at = source.wal.end();
        self.control = source.control;
        self.slot = None;
        // `pg_rewind` copies all of `pg_wal`, including history files that the agent wrote for a promotion.
        self.planted.clone_from(&source.planted);
    }

    /// Returns the data directory that `pg_basebackup` produces from this running primary's directory.
    pub(crate) fn cloned(mut self) -> Self {
        self.wal.records.truncate(self.wal.flushed);
        self.consistent_at = self.wal.end();
        self.clean = false;
        self.was_standby = true;
        self.signal = true;
        self.torn = false;
        self.unstartable = false;
        self.begins = self.wal.flushed;
        self.gate_open = false;
        self.backup_label = None;
        self.slot = None;
        self
    }
}

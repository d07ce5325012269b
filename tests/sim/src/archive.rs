//! Models the WAL archive as a source of repairs: standbys catch up from it, and clones begin at a backup.
//!
//! Half of the worlds have an archive. It holds the leader's log without the newest records, and sometimes a gap.

use ha::Upstream;

use crate::dice::Dice;
use crate::member::{Data, Member};
use crate::world::World;

/// The archive lacks the records of an unfinished segment.
const SEGMENT_RECORDS: usize = 4;

impl World {
    pub(crate) fn has_archive(&self) -> bool {
        Dice::new(self.seed ^ 0xA5C1).permille(500)
    }

    pub(crate) fn may_fetch_wal(&self, member: &Member) -> bool {
        self.has_archive() && member.standby().is_some_and(|standby| !standby.is_beyond_archive)
    }

    /// Stores the leader's epoch, as before a stream. Returns false if the member must not follow that leader.
    pub(crate) fn begin_fetch(&mut self, m: usize, from: &Upstream) -> bool {
        self.clear_planted(m);
        let now = self.now;
        let Some(member) = self.members.get_mut(m) else { return false };
        let promise = &member.promise;
        if !member.can_write(now) || promise.sealed_below > from.epoch || promise.last_epoch > from.epoch {
            return false;
        }
        (member.promise.last_epoch, member.promise.wrote) = (from.epoch, None);
        if let Some(known) = member.known_record().cloned() {
            member.keep_record(&known);
        }
        if let Some(standby) = member.standby_mut() {
            standby.late_fetch = Some(from.clone());
        }
        true
    }

    pub(crate) fn place_fetched_wal(&mut self, m: usize, from: &Upstream) {
        let (rules, now) = (self.world_rules, self.now);
        let has_gap = Dice::new(self.seed ^ now).permille(200);
        // The archive outlives the leader's pod.
        let source = self.members.iter().find(|it| it.id() == from.member).and_then(|it| it.data.as_ref());
        let archived = source.map(|data| data.wal.clone()).filter(|_| !has_gap);
        let Some(member) = self.members.get_mut(m) else { return };
        let is_sealed = member.promise.sealed_below > from.epoch;
        let is_idle = |standby: &crate::member::StandbyState| {
            standby.upstream.is_none() && standby.conn.is_none() && standby.promoting.is_none()
        };
        if (is_sealed && rules.fetch_only_unsealed) || !member.standby().is_some_and(is_idle) {
            return;
        }
        let can_write = member.can_write(now);
        let Some(data) = &mut member.data else { return };
        let end = data.wal.end();
        let further = archived.filter(|wal| can_write && data.wal.common(wal) == end).and_then(|wal| {
            let whole = wal.flushed / SEGMENT_RECORDS * SEGMENT_RECORDS;
            wal.records.get(end..whole).map(<[_]>::to_vec)
        });
        data.wal.records.extend(further.into_iter().flatten());
        data.wal.flushed = data.wal.end();
        let fed = data.wal.end();
        let Some(standby) = member.standby_mut() else { return };
        standby.is_beyond_archive = fed == end;
        if fed > end && rules.fetch_forgets_end {
            standby.end = None;
            standby.upstreams += 1;
            self.measure_end_of_log(m);
        }
        if is_sealed && fed > end {
            self.report_violation(format!("I2: the log of pg-{m} grows although it is sealed"));
        }
        self.say(|| format!("pg-{m} has WAL up to {fed} from the archive"));
    }

    /// Checks that a voter still has the leader's WAL that it may have acknowledged (I4).
    pub(crate) fn judge_restored(&mut self, m: usize, of_leader: &Data, new: &Data) {
        let Some((member, old)) = self.members.get(m).and_then(|it| Some((it, it.data.as_ref()?))) else {
            return;
        };
        let votes = self.api.record.electorates.iter().any(|it| it.members.contains(&member.id()));
        if votes && new.wal.end() < old.wal.common(&of_leader.wal) {
            self.report_violation(format!("I4: pg-{m} is in an electorate, and has restored a shorter log"));
        }
    }

    /// Shortens a new clone to what a backup would have given, if the member restores one.
    pub(crate) fn restore_instead(&self, m: usize, clone: &mut Data) {
        let Some(id) = self.members.get(m).map(Member::id) else { return };
        let electorates = &self.api.record.electorates;
        let is_named = electorates.iter().any(|it| it.leader == id || it.members.contains(&id));
        let mut dice = Dice::new(self.seed ^ self.now);
        if !self.has_archive() || (is_named && self.world_rules.restore_only_unnamed) || dice.permille(500) {
            return;
        }
        let age = usize::try_from(dice.between(0, 200)).unwrap_or(0);
        let end = clone.wal.end().saturating_sub(age).max(1);
        // An older backup may be of a former timeline, which the model of the control file does not cover.
        if clone.wal.position_of(end).timeline == clone.wal.timeline() {
            clone.wal.records.truncate(end);
            (clone.wal.flushed, clone.consistent_at, clone.begins) = (end, end, end);
        }
    }
}

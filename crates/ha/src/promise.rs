//! The promise: the durable protocol state of a member, in a file beside its data directory (§2, I3).

use serde::{Deserialize, Serialize};

use crate::record::{LeaderId, Record};
use crate::site::SitePromise;
use crate::types::{Boot, Epoch, Incarnation, MemberId, Position, Timeline};
use crate::volume::PageDamage;

/// The origin of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Bootstrap {
    /// There is no data directory yet, or only an unfinished clone.
    Empty,
    /// This member has begun to create the cluster's first directory, with `initdb` or from a backup. The
    /// directory has never served a client. No record names this member yet.
    Unrecorded,
    /// A copy of the cluster's database. It is wiped only if other copies are proven to exist.
    Member,
}

/// A small file on the same volume as the data directory. It is flushed before anything relies on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Promise {
    /// A random number, chosen when the agent first finds the volume empty.
    pub incarnation: Incarnation,
    /// This member never again acknowledges WAL of an epoch below this one. The value only grows.
    pub sealed_below: Epoch,
    /// The last epoch in which this member followed the leader, or led.
    pub last_epoch: Epoch,
    /// The timeline of that epoch.
    pub last_timeline: Timeline,
    pub cluster_uid: String,
    /// PostgreSQL's system identifier, once there is a data directory.
    pub system_identifier: Option<u64>,
    pub bootstrap: Bootstrap,
    /// Timelines whose history files the agent wrote to steer a promotion that has not completed (P11).
    #[serde(default)]
    pub planted: Vec<Timeline>,
    /// The directory must never be started, because a rewind or a replacement by a clone has begun and has
    /// not finished (§4 step 10).
    #[serde(default)]
    pub rewinding: bool,
    /// A rewind sets this to the leader's timeline. It is cleared once PostgreSQL accepts a connection. Until
    /// then the directory is not consistent. It may need WAL that this leader had not flushed, and may hold
    /// WAL that a later leader lacks. So the member is cloned again if the record moves to a higher timeline
    /// in the meantime (P12).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catching_up: Option<Timeline>,
    /// The last record that this member saw. An election's winner stores its record here before it promotes.
    #[serde(default)]
    pub last_record: Option<Record>,
    /// The last life of this member that won a term. It is stored before PostgreSQL leaves recovery. `None`
    /// if the member never led, or if an older agent version wrote the promise.
    ///
    /// A later life uses it to tell whether an old primary may still be running. Suppose that the leader's
    /// pod is deleted by force, but keeps running on an unreachable node. The member starts again on another
    /// node, with an older copy of the WAL, and seals itself. A leader's seal alone satisfies an electorate,
    /// so the old copy could win an election, and the old primary's latest commits would be lost. So while
    /// the life in `led` may be running, this member's seal does not count for the terms that it led.
    ///
    /// A life that stops cleanly and seals itself sets `led.stopped`, to tell later lives that it no longer
    /// runs a primary (§2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub led: Option<LeaderId>,
    /// The timeline that this copy has written as a primary. Cleared when it follows a leader again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrote: Option<Timeline>,
    /// Set if replay cannot get past a damaged record. This is where the WAL behind that record ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged_wal_end: Option<Position>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page_damage: Option<PageDamage>,
    #[serde(default, skip_serializing_if = "SitePromise::is_empty")]
    pub site: SitePromise,
}

impl Promise {
    pub fn new(incarnation: Incarnation, cluster_uid: impl Into<String>) -> Self {
        Self {
            incarnation,
            sealed_below: Epoch(0),
            last_epoch: Epoch(0),
            last_timeline: Timeline(0),
            cluster_uid: cluster_uid.into(),
            system_identifier: None,
            bootstrap: Bootstrap::Empty,
            planted: Vec::new(),
            rewinding: false,
            catching_up: None,
            last_record: None,
            led: None,
            wrote: None,
            damaged_wal_end: None,
            page_damage: None,
            site: SitePromise::default(),
        }
    }

    /// Forgets what was known of a copy that a clone has replaced.
    pub fn forget_copy(&mut self) {
        (self.rewinding, self.catching_up) = (false, None);
        (self.wrote, self.damaged_wal_end, self.page_damage) = (None, None, None);
    }

    /// Notes that the converted copy of a major upgrade has become the data directory. Timelines begin anew,
    /// but epochs go on, so the seal stays.
    pub fn adopt(&mut self, system_identifier: u64) {
        self.system_identifier = Some(system_identifier);
        self.last_timeline = Timeline(1);
        self.planted.clear();
        let upgraded = self.last_record.as_ref().and_then(|record| record.upgraded.as_ref());
        if let Some((copy, upgraded)) = self.site.copy.as_mut().zip(upgraded) {
            copy.upgrade(upgraded.major, system_identifier);
        }
        (self.wrote, self.damaged_wal_end) = (None, None);
    }

    /// Stores `record` if it supersedes `last_record`. If `record` names the current life (`me` and `boot`)
    /// as leader, also stores this life in `led`. So it does with an earlier life that won a new term.
    ///
    /// `led` changes even if this life never gets to lead. Suppose that it wins an election, but learns of
    /// its win too late to promote. The next election must still satisfy the electorate of that term, and may
    /// need this member's seal for it. If `led` still named an older life that may be running, the seal
    /// would not count, and the election could get stuck.
    ///
    /// It is safe to forget the older life. An election's winner holds every commit that older lives reported
    /// to clients, and they cannot complete any more commits (§2).
    pub fn keep(&mut self, record: &Record, me: &MemberId, boot: Boot) {
        if self.last_record.as_ref().is_some_and(|kept| !record.supersedes(kept)) {
            return;
        }
        let new_term = self.last_record.as_ref().is_none_or(|kept| kept.epoch < record.epoch);
        self.last_record = Some(record.clone());
        // The first leader's volume has gone back to before its first start. An election may need its seal.
        if self.bootstrap == Bootstrap::Unrecorded && record.names(me) && record.shows_a_primary() {
            self.bootstrap = Bootstrap::Member;
        }
        self.note_first_tenure();
        let this_life = |leader: &LeaderId| leader.member() == *me && leader.boot == boot;
        let Some(leader) = record.leader.as_ref().filter(|leader| leader.member() == *me) else { return };
        let replaces = if this_life(leader) {
            new_term || !self.led.as_ref().is_some_and(this_life)
        } else {
            // That life has won, and ended before it could store the record.
            new_term && self.led.as_ref().is_some_and(|led| !this_life(led) && led.boot != leader.boot)
        };
        if replaces {
            self.led = Some(leader.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::electorate::Electorate;
    use crate::types::MemberName;

    fn leader(me: &MemberId, boot: Boot) -> LeaderId {
        LeaderId {
            name: me.name.clone(),
            pod_uid: String::new(),
            boot,
            incarnation: me.incarnation,
            node: String::new(),
            stopped: false,
        }
    }

    #[test]
    fn storing_a_won_record_makes_this_life_the_last_that_led() {
        let me = MemberId { name: MemberName("pg-1".to_owned()), incarnation: Incarnation(1) };
        let mut record = Record::uninitialised("cluster");
        record.epoch = Epoch(15);
        record.leader = Some(leader(&me, Boot(2)));
        record.widen(Electorate::new(me.clone(), std::collections::BTreeSet::new(), 0));
        let mut promise = Promise::new(Incarnation(1), "cluster");
        promise.led = Some(leader(&me, Boot(1)));
        promise.keep(&record, &me, Boot(3));
        assert_eq!(promise.led, record.leader, "a life has won and not stored it");
        (promise.last_record, promise.led) = (None, Some(leader(&me, Boot(1))));
        promise.keep(&record, &me, Boot(2));
        assert_eq!(promise.led, record.leader);
        if let Some(led) = &mut promise.led {
            led.stopped = true;
        }
        record.generation += 1;
        promise.keep(&record, &me, Boot(2));
        assert!(
            promise.led.as_ref().is_some_and(|led| led.stopped),
            "the same term again takes nothing back"
        );
        record.epoch = Epoch(16);
        promise.keep(&record, &me, Boot(2));
        assert!(promise.led.is_some_and(|led| !led.stopped), "a new one may not be over");
    }
}

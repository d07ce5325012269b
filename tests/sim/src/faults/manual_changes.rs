//! Simulates what humans do. They change the record or the write route (the EndpointSlice of `pgwrite`),
//! force promotions, and make repairs.

use crate::api_server::Hidden;
use crate::dice::SECOND;
use crate::event::Event;
use crate::faults::Heal;
use crate::member::Member;
use crate::world::World;

impl World {
    pub(super) fn damage_record(&mut self) {
        let why = if self.dice.permille(500) { Hidden::Missing } else { Hidden::Tampered };
        self.lose_record(why);
    }

    /// Makes the record unreadable until it is restored. A human restores a tampered record. The operator
    /// usually restores a deleted record, from the last record that each member has stored.
    pub(crate) fn lose_record(&mut self, why: Hidden) {
        if self.api.record.leader.is_none() {
            return;
        }
        self.say(|| format!("FAULT the record: {why:?}"));
        self.api.hidden = Some(why);
        self.api.place = None;
        let (until, human) = (self.dice.millis(1_000, 15_000), self.dice.permille(250));
        if human || why == Hidden::Tampered || self.operators.is_none() {
            self.later(until, Event::Heal(Heal::Record));
        }
    }

    /// A human forces a member to lead, and withdraws the request later. Usually the human waits until writes
    /// have been failing for a while, but not always. Sometimes the request names an old epoch.
    pub(super) fn force_promotion(&mut self, m: usize) {
        let now = self.now;
        let down = now.saturating_sub(self.oracle.acknowledged_at) > 3 * SECOND;
        let (hasty, old) = (self.dice.permille(200), self.dice.permille(150));
        let m = if self.dice.permille(700) { self.any_member() } else { m };
        let until = self.dice.millis(5_000, 40_000);
        if self.api.record.leader.is_none() {
            return;
        }
        if self.dice.permille(400) {
            self.leave_one_member();
            return;
        }
        if !(down || hasty) {
            return;
        }
        let epoch = ha::Epoch(self.api.record.epoch.0.saturating_sub(u64::from(old)));
        self.request_forced_promotion(m, epoch);
        self.later(until, Event::Heal(Heal::Forced));
    }

    /// For a while, all members but one are down or cut off. A human forces the remaining member to lead.
    fn leave_one_member(&mut self) {
        let left = self.any_member();
        let cut = self.dice.permille(300);
        let until = self.dice.millis(12_000, 35_000);
        let looks = self.dice.millis(500, 6_000);
        self.say(|| {
            format!("FAULT pg-{left} is left, the others are {}", if cut { "cut off" } else { "down" })
        });
        let leader = self.leader();
        for m in (0..self.member_count()).filter(|m| *m != left) {
            // Sometimes spare another standby, whose WAL may be shorter than that of `left`.
            if Some(m) != leader && self.dice.permille(300) {
                continue;
            }
            if cut {
                self.net.isolate(m, false);
                for other in (0..self.member_count()).filter(|other| *other != left) {
                    // The cut-off members still reach each other. Links to the API server do not change.
                    if let Some(link) = self.net.link_mut(m, other) {
                        link.up = true;
                    }
                }
                self.later(until, Event::Heal(Heal::Cut(m)));
            } else {
                self.kill_pod(m, true);
                self.later(until, Event::PodStart { m });
            }
        }
        self.later(looks, Event::Asked { m: left });
    }

    /// A human reads the record and forces this member to lead.
    pub(crate) fn force_promotion_now(&mut self, m: usize) {
        let until = self.dice.millis(10_000, 40_000);
        if !self.calm && self.api.record.leader.is_some() {
            self.request_forced_promotion(m, self.api.record.epoch);
            self.later(until, Event::Heal(Heal::Forced));
        }
    }

    pub(crate) fn request_forced_promotion(&mut self, m: usize, epoch: ha::Epoch) {
        let Some(member) = self.members.get(m).map(|member| member.name.clone()) else { return };
        self.say(|| format!("FAULT a human wants {member} to lead after epoch {epoch}, whatever is lost"));
        let forced = ha::Forced { member, epoch };
        self.note_forced_request(forced.clone());
        self.settings.forced = Some(forced);
        self.publish_settings();
    }

    /// Replaces the record with an older one from a backup. Later, a human puts the newest one back.
    pub(super) fn restore_backup(&mut self) {
        let now = &self.api.record;
        let same_epoch = self.dice.permille(500);
        let old: Vec<usize> = (0..self.api.backups.len())
            .filter(|i| {
                self.api
                    .backups
                    .get(*i)
                    .is_some_and(|(old, _)| old.is_older_than(now) && (old.epoch == now.epoch) == same_epoch)
            })
            .collect();
        // A member that has not seen the newest record depends on its peers to tell that the restored one is
        // old. Only worlds with faulty volumes have that case, because only they are judged with its limit.
        let seen = self.disks.is_some()
            || self.members.iter().all(|member| {
                member.promise.last_record.as_ref().is_some_and(|known| !known.is_older_than(now))
            });
        let Some(i) = old.get(self.dice.index(old.len())).copied().filter(|_| seen) else { return };
        if self.api.newest.is_some() {
            return;
        }
        let Some((old, version)) = self.api.backups.get(i).cloned() else { return };
        self.say(|| {
            format!("FAULT write {} of epoch {} of the record is restored", old.generation, old.epoch)
        });
        // Chance alone hardly ever also takes the node of a member that only the newer record needs.
        let has_joined = |m: &usize| {
            let lists = |record: &ha::Record| {
                let id = self.members.get(*m).map(crate::member::Member::id);
                record.electorates.iter().flat_map(|it| &it.members).any(|it| Some(it) == id.as_ref())
            };
            lists(&self.api.record) && !lists(&old)
        };
        let joined = (0..self.member_count()).find(has_joined).filter(|_| self.is_focused_on("node"));
        self.restore_record(old, version);
        let until = self.dice.millis(if joined.is_some() { 12_000 } else { 1_000 }, 15_000);
        self.later(until, Event::Heal(Heal::Record));
        if let Some(m) = joined {
            self.lose_node(m);
        }
    }

    /// Restores an old Lease with its old `resourceVersion`.
    pub(crate) fn restore_record(&mut self, old: ha::Record, version: u64) {
        self.api.newest = Some(std::mem::replace(&mut self.api.record, old));
        self.api.version += 1;
        let name = self.api.restored.get(&version).copied().unwrap_or(version);
        self.api.restored.insert(self.api.version, name);
        self.api.restored_at = self.now;
    }

    pub(super) fn empty_write_route(&mut self) {
        if let Some((epoch, _)) = self.api.route {
            self.say(|| "FAULT somebody empties the write route".to_owned());
            self.api.route = Some((epoch, ha::Boot(0)));
        }
    }

    /// A human confirms that the leader's old life has ended, by setting `leader.stopped` in the record.
    ///
    /// This helps after the leader's pod has moved to another node. The new life cannot tell whether the old
    /// one still runs, so it starts as a standby. Only a human can know that the old life has ended.
    /// As a standby, the new life needs an election even after this confirmation. If too few members have
    /// intact data to elect it, the human also forces its promotion.
    ///
    /// If the leader's volume lacks a commit, the human does nothing. The run may then end without a
    /// leader (§2).
    pub(crate) fn attest(&mut self) {
        let Some(leader) = self.api.record.leader.clone() else { return };
        let runs = self.members.iter().any(|member| {
            member.pod.as_ref().is_some_and(|pod| pod.boot == leader.boot && pod.beat != u64::MAX)
        });
        let member = self.members.iter().find(|member| !member.zombie && member.id() == leader.member());
        let elsewhere = member.is_some_and(|member| format!("node-{}", member.node) != leader.node);
        let whole = member.and_then(|member| member.data.as_ref()).is_some_and(|data| {
            data.wal.at(self.oracle.relied_on.len()).map(|rec| rec.id)
                == self.oracle.relied_on.last().copied()
        });
        if runs || !elsewhere || leader.stopped || self.api.hidden.is_some() {
            return;
        }
        if whole {
            self.say(|| format!("a human attests that the old life of {} has ended", leader.name));
            let id = leader.member();
            self.api.record.leader = Some(ha::LeaderId { stopped: true, ..leader });
            self.api.record.generation += 1;
            self.api.version += 1;
            let m = self.members.iter().position(|member| !member.zombie && member.id() == id);
            if let Some(m) = m.filter(|_| !self.copies_elect()) {
                self.request_forced_promotion(m, self.api.record.epoch);
            }
        } else {
            self.lost_leader = true;
        }
    }

    /// Whether enough members still have intact data for an election to succeed.
    fn copies_elect(&self) -> bool {
        let is_copy = |member: &&Member| {
            let whole = member.data.as_ref().is_some_and(|data| !data.torn);
            !member.zombie && whole && !member.promise.rewinding
        };
        let copies = self.members.iter().filter(is_copy).map(Member::id).collect();
        ha::satisfied(&self.api.record.electorates, &copies)
    }

    pub(crate) fn mend_record(&mut self) {
        self.api.hidden = None;
        self.api.place = None;
        if let Some(newest) = self.api.newest.take() {
            self.say(|| "healed: the record is put back".to_owned());
            self.api.record = newest;
            self.api.version += 1;
        }
    }
}

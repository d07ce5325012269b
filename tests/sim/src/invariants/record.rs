//! Checks each write of the record: a member's swap, the win of an election, or the operator's restore.

use std::collections::BTreeSet;

use ha::{MemberId, Phase, Position, Purpose, Swap};

use crate::member::Member;
use crate::world::World;

impl World {
    /// Checks that a restored record is not older than a record that any member uses (S4).
    ///
    /// The restored record may lack the last write if no member has learned of that write. Such a write had
    /// no effect: its sender got no response and did not act, and sealed members stay sealed.
    pub(crate) fn judge_rebuilt(&mut self, put_back: &ha::Record) {
        let newer = |member: &Member| {
            let kept = member.promise.last_record.as_ref();
            let alive = !member.zombie || member.pod.is_some();
            let mut seen = kept.into_iter().chain(member.known_record());
            alive && seen.any(|seen| put_back.is_older_than(seen))
        };
        if let Some(m) = self.members.iter().position(newer) {
            self.report_violation(format!(
                "S4: write {} of epoch {} is put back, and pg-{m} goes by a newer one",
                put_back.generation, put_back.epoch
            ));
        }
        let lost = self.newest().clone();
        if put_back.is_older_than(&lost) {
            self.say(|| format!("RECORD nobody knows write {} of epoch {}", lost.generation, lost.epoch));
            self.release_timeline_of_lost_win(&lost, put_back);
        }
        // If the lost write was a forced promotion, the human's request for it counts as unused again.
        let forced = |record: &ha::Record| record.data_loss.as_ref().map(|loss| loss.epoch);
        if forced(&lost) > forced(put_back)
            && let Some(leader) = &lost.leader
        {
            self.oracle.asked.insert((leader.name.clone(), put_back.epoch));
            self.oracle.forced = forced(put_back);
        }
        self.oracle.put_back = true;
    }

    /// Called when a member learns that its swap succeeded. If the operator has restored a deleted record,
    /// checks that the current record is at least as new as the record that the swap wrote (S4).
    pub(crate) fn judge_heard(&mut self, m: usize, swap: &Swap) {
        if self.oracle.put_back && self.api.hidden.is_none() && self.newest().is_older_than(&swap.record) {
            self.report_violation(format!(
                "S4: pg-{m} hears that it has made write {} of epoch {}, and an older one was put back",
                swap.record.generation, swap.record.epoch
            ));
        }
    }

    /// Checks a swap at the moment when it takes effect.
    pub fn judge_swapped(&mut self, m: usize, swap: &Swap) {
        let old = self.newest().clone();
        let new = &*swap.record;
        self.say(|| {
            let electorates: Vec<String> = new
                .electorates
                .iter()
                .map(|e| {
                    let names: Vec<String> = e.members.iter().map(|id| id.name.to_string()).collect();
                    format!("{}:{}/{}", e.leader.name, names.join("+"), e.acks)
                })
                .collect();
            format!(
                "RECORD {:?} by pg-{m}: epoch {} timeline {} {:?} committed {}",
                swap.purpose,
                new.epoch,
                new.timeline,
                electorates,
                new.fence_xid.is_some()
            )
        });
        let upgrades = swap.purpose == Purpose::CommitUpgrade;
        if new.epoch < old.epoch || (new.timeline < old.timeline && !upgrades) {
            self.report_violation(format!(
                "S4: epoch {} to {}, timeline {} to {}",
                old.epoch, new.epoch, old.timeline, new.timeline
            ));
        }
        let leads = upgrades
            || matches!(swap.purpose, Purpose::Win | Purpose::Force | Purpose::LeadOn | Purpose::Bootstrap);
        if leads != (new.epoch > old.epoch) {
            self.report_violation(format!(
                "I6: {:?} from epoch {} to {}",
                swap.purpose, old.epoch, new.epoch
            ));
        }
        if swap.purpose == Purpose::Bootstrap && old.phase != Phase::Uninitialised {
            self.report_violation("S6: a running cluster is initialised again".to_owned());
        }
        self.oracle.terms.entry(new.epoch).or_insert((self.now, false)).1 |= new.fence_xid.is_some();
        if leads {
            self.oracle.epochs += 1;
            if let Some(leader) = &new.leader {
                self.oracle.led.insert(leader.boot, new.epoch);
            }
        }
        self.note_standby_of(new);
        self.judge_requested_switchover(&old, new);
        let m = self.holder(m, new);
        self.judge_joint_change(m, swap.purpose, &old, new);
        self.judge_system(m, swap.purpose, &old, new);
        if matches!(swap.purpose, Purpose::Win | Purpose::Force) {
            self.note_fork(m, new);
        }
        self.note_limits_of_term(m, swap.purpose, &old);
        match swap.purpose {
            // The swap was under way while the volume went back.
            Purpose::Win | Purpose::LeadOn if self.has_lost_wal_of(m, new) => {}
            Purpose::Win => {
                self.oracle.elections += 1;
                self.judge_win(m, &old, new);
                self.judge_lag(m, &old);
                self.must_hold_all(m, "S1");
            }
            Purpose::Force => {
                self.oracle.elections += 1;
                self.judge_forced_win(m, &old, new);
            }
            Purpose::LeadOn => self.must_hold_all(m, "S1"),
            // The note of a clean stop has this purpose too, but begins no new switchover.
            Purpose::Handover if new.handover != old.handover => self.judge_planned(new.handover.as_ref()),
            _ => {}
        }
    }

    /// Checks that a requested switchover is announced only in its epoch, and only to the user's choice.
    fn judge_requested_switchover(&mut self, old: &ha::Record, new: &ha::Record) {
        let announced = new.handover.as_ref().filter(|_| old.handover.is_none());
        if let Some(ha::Handover { to, request: Some(request), .. }) = announced
            && (request.epoch != old.epoch || !to.as_ref().is_some_and(|to| request.allows(to)))
        {
            self.report_violation(format!("{request:?} begins in epoch {} and goes to {to:?}", old.epoch));
        }
    }

    /// The member that holds the data of the leader that `record` names. This is usually `m`, the sender of
    /// the swap. But while the swap was in flight, the volume may have moved to another member. Or `m` may
    /// have restarted while its old server kept running. That server (a zombie) then has the newer data.
    fn holder(&self, m: usize, record: &ha::Record) -> usize {
        let Some(leader) = &record.leader else { return m };
        let holds = |member: &Member| member.promise.incarnation == leader.incarnation;
        let lives = |member: &Member| member.pod.as_ref().is_some_and(|pod| pod.boot == leader.boot);
        let first = |is_it: &dyn Fn(&Member) -> bool| {
            let all = [m].into_iter().chain(0..self.members.len());
            all.into_iter().find(|m| self.members.get(*m).is_some_and(is_it))
        };
        first(&|member| holds(member) && lives(member)).or_else(|| first(&holds)).unwrap_or(m)
    }

    /// Checks an election's result against the seals and logs that are really on the volumes (I4, I5).
    fn judge_win(&mut self, m: usize, old: &ha::Record, new: &ha::Record) {
        if old.lease_millis.is_some() {
            return;
        }
        let Some(member) = self.members.get(m) else { return };
        let Some(end) = member.data.as_ref().map(|data| data.wal.position()) else { return };
        let sealed = |limit: Option<Position>| -> BTreeSet<MemberId> {
            let known = old.electorates.iter().flat_map(|e| e.members.iter().chain([&e.leader]));
            known
                .filter(|id| {
                    self.oracle.seals.get(&id.incarnation).is_some_and(|seal| {
                        seal.below > old.epoch && limit.is_none_or(|limit| seal.end <= limit)
                    })
                })
                .cloned()
                .collect()
        };
        let satisfied = ha::satisfied(&old.electorates, &sealed(None));
        let at_maximum = ha::satisfied(&old.electorates, &sealed(Some(end)));
        if !satisfied {
            self.report_violation(format!(
                "I4: epoch {} was won without satisfying every electorate",
                new.epoch
            ));
        } else if !at_maximum {
            self.report_violation(format!("I5: epoch {} was won at {end}, below those it needs", new.epoch));
        }
    }
}

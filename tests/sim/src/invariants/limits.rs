//! The cases that the protocol does not cover, as `docs/reference/failover.md` lists them (§12).
//!
//! No fault is withheld for their sake. A world that has reached a limit is excused from then on, and is counted.
//! Some limits exist only under `whenShort: continue`.

use ha::{Action, Decision, Promise, Purpose, Record, RecordView, View, WhenShort};

use crate::dice::SECOND;
use crate::major_upgrade::major_of;
use crate::member::Member;
use crate::world::World;

/// A candidate's wait for all voters, on the fastest clock.
const SHORTEST_WAIT: u64 = 27 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// No voter has the commits on an intact volume.
    NoIntactVoter,
    /// Under `continue`, the voters that have the commits are passive, or did not take over in time.
    VoterTooLate,
    /// A seal was rolled back while its election, or the primary that it deposes, still ran.
    SealRolledBack,
    /// Under `continue`, the only electable member resumes on a shortened log.
    OnlyElectable,
    /// Under `continue`, after a restore of etcd, a member acts that neither knows nor hears of a newer record.
    StaleMember,
}

impl World {
    fn reach(&mut self, limit: Limit) {
        if self.oracle.limit.is_none() && self.violation.is_none() {
            self.say(|| format!("LIMIT {limit:?}"));
            self.oracle.limit = Some(limit);
        }
    }

    pub(crate) fn is_shortened(&self, member: &Member) -> bool {
        let shortened = self.disks.as_ref().and_then(|disks| disks.shortened);
        !member.zombie && shortened.is_some_and(|(volume, _)| volume == member.volume)
    }

    /// Whether the member has lost WAL, and knows that its log may still lack commits.
    pub(super) fn is_unproven_after_loss(&self, member: &Member) -> bool {
        self.is_shortened(member) && member.agent().is_none_or(|agent| !agent.memory.is_proven())
    }

    /// Whether `m` has lost WAL since the life that `record` names. Its log then says nothing about that life.
    pub(super) fn has_lost_wal_of(&self, m: usize, record: &Record) -> bool {
        let boot = record.leader.as_ref().map(|leader| leader.boot);
        self.members.get(m).is_some_and(|member| self.is_shortened(member) && member.boot() != boot)
    }

    /// Call this before the promise of `m` goes back to `older`.
    pub(crate) fn judge_rolled_back(&mut self, m: usize, older: &Promise) {
        let Some(below) = self.members.get(m).map(|it| it.promise.sealed_below.max(it.promise.last_epoch))
        else {
            return;
        };
        let is_deposed = |member: &Member| {
            member.primary().is_some() && member.known_record().is_none_or(|it| it.epoch < below)
        };
        let is_open = below > self.newest().epoch || self.members.iter().any(is_deposed);
        if older.sealed_below.max(older.last_epoch) < below {
            self.oracle.lost_seal = self.oracle.lost_seal.max(Some(below));
            if is_open {
                self.reach(Limit::SealRolledBack);
            }
        }
        self.oracle.seals.remove(&older.incarnation);
    }

    /// If the record is deleted and the winner's volume goes back, nobody knows of the win, and the next winner may
    /// choose the same timeline. Only that is excused, so the world is still judged by all other rules.
    pub(super) fn release_timeline_of_lost_win(&mut self, lost: &Record, put_back: &Record) {
        if self.oracle.lost_seal > Some(put_back.epoch) && lost.timeline > put_back.timeline {
            self.oracle.timelines.remove(&(major_of(lost), lost.timeline.0));
        }
    }

    /// Call this before a swap of `m` that begins a term is judged.
    pub(super) fn note_limits_of_term(&mut self, m: usize, purpose: Purpose, old: &Record) {
        let Some((_, shortened_at)) = self.disks.as_ref().and_then(|disks| disks.shortened) else { return };
        let Some(winner) = self.members.get(m) else { return };
        let is_alone = winner.settings.electable.iter().all(|name| *name == winner.name);
        let looks_unused = winner.promise.bootstrap == ha::Bootstrap::Unrecorded && !old.shows_a_primary();
        let has_lost_wal = purpose == Purpose::LeadOn && is_alone && self.has_lost_wal_of(m, old);
        let may_lack_commits = match purpose {
            Purpose::LeadOn => has_lost_wal || looks_unused || !self.is_shortened(winner),
            Purpose::Win => true,
            _ => false,
        };
        let only_passive_have_them = self.intact_voters(old).all(|member| member.role().is_passive());
        let is_late = purpose == Purpose::Win && self.now - shortened_at >= SHORTEST_WAIT;
        let is_chosen = self.oracle.prefers_availability;
        if has_lost_wal && is_chosen {
            self.reach(Limit::OnlyElectable);
        } else if !may_lack_commits || self.holds_all(winner) {
        } else if self.intact_voters(old).next().is_none() {
            self.reach(Limit::NoIntactVoter);
        } else if is_chosen && (is_late || only_passive_have_them) {
            self.reach(Limit::VoterTooLate);
        }
    }

    /// Call this if the cluster has not recovered.
    pub(crate) fn note_limits_of_recovery(&mut self) {
        if self.disks.is_some() && self.intact_voters(self.newest()).next().is_none() {
            self.reach(Limit::NoIntactVoter);
        }
    }

    fn holds_all(&self, member: &Member) -> bool {
        let relied_on = &self.oracle.relied_on;
        let last = |data: &crate::member::Data| data.wal.at(relied_on.len()).map(|record| record.id);
        member.data.as_ref().is_some_and(|data| last(data) == relied_on.last().copied())
    }

    fn intact_voters(&self, record: &Record) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |member| {
            let (id, promise) = (member.id(), &member.promise);
            record.voters().any(|voter| *voter == id)
                && !(member.zombie || promise.rewinding || promise.catching_up.is_some())
                && member.data.as_ref().is_some_and(|data| data.readable_end.is_none())
                && promise.bootstrap == ha::Bootstrap::Member
                && has_recorded_system(member, record)
                && self.holds_all(member)
        })
    }

    pub(crate) fn note_limits_of_decision(&mut self, m: usize, view: &View, decision: &Decision) {
        // The user's choice, which a mutation may have changed in the view.
        let is_chosen = self.members.get(m).is_some_and(|it| {
            it.settings.when_short == WhenShort::Continue || it.settings.mode == ha::DurabilityMode::Async
        });
        let begins_term = |action: &Action| matches!(action, Action::Swap(swap) if matches!(swap.purpose, Purpose::Win | Purpose::LeadOn));
        if decision.actions.iter().any(begins_term) {
            self.oracle.prefers_availability = is_chosen;
        }
        let RecordView::Known { record, .. } = &view.record else { return };
        if self.disks.is_none() || self.api.newest.as_ref().is_none_or(|newest| !record.is_older_than(newest))
        {
            return;
        }
        let knows_newer =
            |promise: &Promise| promise.last_record.as_ref().is_some_and(|kept| record.is_older_than(kept));
        let is_heard = |member: &&Member| {
            view.peers.get(&member.name).is_some_and(|peer| {
                member.boot() == Some(peer.announcement.boot)
                    && member.world_time(peer.announcement.sent_at) > self.api.restored_at
            })
        };
        let acts = matches!(view.postgres, ha::Postgres::Primary(_))
            || decision.actions.iter().any(|action| matches!(action, Action::Swap(_)));
        let is_warned = knows_newer(&view.promise)
            || self.members.iter().filter(is_heard).any(|it| knows_newer(&it.promise));
        if acts && !is_warned && is_chosen {
            self.reach(Limit::StaleMember);
        }
    }
}

/// A volume that has gone back to before its conversion has the commits, but in a system that nobody starts.
fn has_recorded_system(member: &Member, record: &Record) -> bool {
    let converted = member.conversion.as_ref().map(|conversion| conversion.copy.system_identifier);
    member.data.as_ref().is_some_and(|data| data.major == major_of(record))
        || converted.is_some_and(|system| record.system_identifier == Some(system))
}

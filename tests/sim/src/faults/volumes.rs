//! A fault in which two members start on each other's volumes, because their claims were mixed up.
//!
//! The record identifies a member by a pair: pod name and volume incarnation. The mix-up creates two new
//! pairs that are not in the record. No commit depends on these pairs, and their seals count for no
//! electorate (§2). No data may be lost. The cluster must recover once the leader has added the new pairs to
//! the record, or once the volumes are swapped back.

use ha::MemberId;

use crate::dice::SECOND;
use crate::event::Event;
use crate::faults::Heal;
use crate::member::Member;
use crate::world::World;

impl World {
    pub(super) fn mix_up_volumes(&mut self, m: usize) {
        let (other, until) = (self.any_member(), self.dice.millis(5_000, 30_000));
        let all_there = self.members.iter().all(|member| member.data.is_some() && member.node_gone.is_none());
        if other != m && self.mixed_up.is_none() && all_there {
            self.swap_volumes(m, other);
            self.mixed_up = Some((m, other));
            self.later(until, Event::Heal(Heal::Volumes));
        }
    }

    /// Models a human who repairs the mix-up. If the record still names a pair from before the mix-up (an
    /// *old pair*), the human swaps the volumes back. Otherwise the volumes stay where they are.
    ///
    /// The repair is postponed in two cases:
    /// - Another fault has made the record unreadable or has overwritten it. The human needs the true record.
    /// - The leader is still replacing the old pairs: it serves, and the record names both an old pair and a
    ///   *new pair*, which the mix-up created.
    pub(super) fn sort_out_volumes(&mut self) {
        let Some((one, other)) = self.mixed_up else { return };
        let record = &self.api.record;
        let rests_on = |id: &MemberId| {
            record.names(id)
                || record.electorates.iter().any(|one| one.leader == *id || one.members.contains(id))
        };
        let ids = |m: usize| self.members.get(m).map(Member::id);
        let (Some(one_id), Some(other_id)) = (ids(one), ids(other)) else { return };
        let were = [
            MemberId { name: one_id.name.clone(), ..other_id.clone() },
            MemberId { name: other_id.name.clone(), ..one_id.clone() },
        ];
        let (before, anew) = (were.iter().any(rests_on), [one_id, other_id].iter().any(rests_on));
        let there = self.api.hidden.is_none() && self.api.newest.is_none();
        let leads = self.now.saturating_sub(self.oracle.acknowledged_at) < 10 * SECOND;
        if !there || (before && anew && leads) {
            self.later(SECOND, Event::Heal(Heal::Volumes));
            return;
        }
        self.mixed_up = None;
        // If the record names both an old and a new pair, an election needs seals from both pairs. The manual
        // repair for this case is not modeled, so the run is allowed to end without a leader.
        self.lost_leader |= before && anew;
        if before {
            self.swap_volumes(one, other);
        }
    }

    /// Restarts both pods, each on the other's volume.
    pub(crate) fn swap_volumes(&mut self, one: usize, other: usize) {
        self.say(|| format!("FAULT pg-{one} and pg-{other}: each starts on the other's volume"));
        for m in [one, other] {
            let delay = self.dice.millis(500, 3_000);
            self.kill_pod(m, false);
            self.later(delay, Event::PodStart { m });
        }
        let (first, last) = (one.min(other), one.max(other));
        let (before, after) = self.members.split_at_mut(last);
        let (Some(one), Some(other)) = (before.get_mut(first), after.first_mut()) else { return };
        swap(one, other);
    }
}

fn swap(one: &mut Member, other: &mut Member) {
    std::mem::swap(&mut one.promise, &mut other.promise);
    std::mem::swap(&mut one.data, &mut other.data);
    std::mem::swap(&mut one.conversion, &mut other.conversion);
    std::mem::swap(&mut one.volume, &mut other.volume);
}

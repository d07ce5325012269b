//! Faults that users cause (a deleted claim, a changed write route, a lowered `synchronous_commit`), and
//! faults of wall clocks and nodes.
//!
//! Each fault ends on its own, or when the simulation ends all faults. The protocol is expected to survive
//! every fault here. So a fault destroys a volume only if the cluster can do without that volume's data.

use ha::Boot;

use crate::event::Event;
use crate::faults::Heal;
use crate::world::World;

impl World {
    /// A user deletes a member's PersistentVolumeClaim and pod. The claim disappears when the pod has ended.
    pub(super) fn delete_claim(&mut self, m: usize) {
        let Some(member) = self.members.get_mut(m).filter(|member| member.pod.is_some()) else { return };
        member.claim_deleted = true;
        self.say(|| format!("FAULT pg-{m}: its claim is deleted"));
        self.terminate(m);
    }

    /// Call this when the pod has ended. Replaces the volume with an empty one if its claim was deleted, and
    /// returns whether it did. A volume whose data the cluster needs is never replaced, because no protocol
    /// could survive its loss (§3).
    pub(super) fn loses_claim(&mut self, m: usize) -> bool {
        let spare = self.can_spare(m);
        let Some(member) = self.members.get_mut(m) else { return false };
        let deleted = std::mem::take(&mut member.claim_deleted);
        if deleted && spare {
            self.replace_volume(m);
        }
        deleted && spare
    }

    /// A user deletes the write route (the EndpointSlice that sends clients to the primary), or points it at
    /// another pod.
    pub(super) fn damage_route(&mut self, m: usize) {
        let boot = self.boot(m);
        if self.dice.permille(500) {
            self.say(|| "FAULT somebody deletes the slice of the write route".to_owned());
            self.api.route = None;
            self.judge_route_deleted();
        } else if let Some((epoch, _)) = self.api.route {
            self.say(|| format!("FAULT somebody points the write route at pg-{m}"));
            self.api.route = Some((epoch, boot.unwrap_or(Boot(0))));
        }
    }

    /// Users lower `synchronous_commit` for roles or databases, so their commits may be lost (P15).
    pub(super) fn lower_synchronous_commit(&mut self) {
        self.weak_commits = self.dice.between(200, 1000);
        let until = self.dice.millis(2_000, 20_000);
        self.say(|| format!("FAULT synchronous_commit is lowered for {} commits in 1000", self.weak_commits));
        self.later(until, Event::Heal(Heal::SynchronousCommit));
    }

    /// Sets the wall clock of a member's node forward or back. Deadlines use `CLOCK_BOOTTIME`, so the jump
    /// has no effect unless a mutation switches off `WorldRules::boottime` (§5).
    pub(super) fn step_wall_clock(&mut self, m: usize) {
        let by = self.dice.millis(500, 60_000);
        let back = self.dice.permille(500);
        self.say(|| {
            let seconds = crate::dice::seconds(by);
            format!(
                "FAULT pg-{m}: its wall clock is set {} by {seconds:.3} s",
                if back { "back" } else { "forward" }
            )
        });
        let boottime = self.world_rules.boottime;
        if let Some(member) = self.members.get_mut(m).filter(|_| !boottime) {
            let stepped = if back { member.offset.checked_sub(by) } else { member.offset.checked_add(by) };
            member.offset = stepped.unwrap_or(member.offset);
        }
    }

    /// Removes a member's node and its Node object. The node returns later, possibly before the operator has
    /// replaced the member's volume.
    pub(super) fn lose_node(&mut self, m: usize) {
        let (until, now) = (self.dice.millis(10_000, 45_000), self.now);
        self.say(|| format!("FAULT pg-{m}: its node is gone"));
        self.kill_pod(m, true);
        if let Some(member) = self.members.get_mut(m) {
            member.node_gone = Some(now);
        }
        self.later(until, Event::Heal(Heal::Node(m)));
    }

    pub(super) fn node_returns(&mut self, m: usize) {
        let Some(member) = self.members.get_mut(m).filter(|member| member.node_gone.is_some()) else {
            return;
        };
        member.node_gone = None;
        self.later(crate::dice::SECOND, Event::PodStart { m });
    }
}

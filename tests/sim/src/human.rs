//! A cluster may wait for a human, but the human's way out must work: a forced promotion (L5).

use ha::Reason;

use crate::dice::SECOND;
use crate::member::Member;
use crate::run::run_until;
use crate::world::World;

/// A forced member waits twice for a safe election, and the others may need a clone before commits have a standby.
const PATIENCE: u64 = 60 * SECOND;

/// Whether the protocol has a reason not to recover by itself.
pub(crate) fn is_awaited(world: &World) -> bool {
    awaits_voters(world)
        || leader_has_last_copy(world)
        || moved_leader_lacks_voter(world)
        || world.lost_leader
        || world.lost_too_much()
}

fn awaits_voters(world: &World) -> bool {
    let mut reasons = world.members.iter().filter_map(Member::agent).flat_map(|it| &it.decision.because);
    reasons.any(|reason| matches!(reason, Reason::AwaitsVoters { is_limited: false, .. }))
        && world.api.record.voters().any(|voter| {
            // Every other voter is back by now, so a wait for it would be a fault.
            (0..world.member_count())
                .any(|m| !world.is_active(m) && world.members.get(m).is_some_and(|it| it.name == voter.name))
        })
}

/// Whether every copy except the recorded leader's has an unfinished rewind.
fn leader_has_last_copy(world: &World) -> bool {
    let leader = world.leader();
    let mut others =
        world.active_members().filter(|(m, member)| Some(*m) != leader && !member.zombie).peekable();
    leader.is_some() && others.peek().is_some() && others.all(|(_, member)| member.promise.rewinding)
}

/// Whether nobody serves, and an electorate lacks only the seals of members with an unfinished rewind. Its leader's
/// seal cannot replace them, because an earlier life of that member may still run on another node (I4).
fn moved_leader_lacks_voter(world: &World) -> bool {
    let members = || world.active_members().map(|(_, member)| member).filter(|it| !it.zombie);
    let has_moved = |member: &Member| {
        member.promise.led.as_ref().is_some_and(|led| !led.stopped && led.node != member.node_name())
    };
    !members().any(Member::has_open_gate)
        && world.api.record.electorates.iter().any(|electorate| {
            let others = || members().filter(|it| it.id() != electorate.leader);
            members().any(|it| it.id() == electorate.leader && has_moved(it))
                && electorate.satisfied_by(&others().map(Member::id).collect())
                && !electorate
                    .satisfied_by(&others().filter(|it| !it.promise.rewinding).map(Member::id).collect())
        })
}

/// Forces the member with the longest log, unless the cluster serves, and checks that it then does.
pub(crate) fn force_promotion(world: &mut World) {
    let serves = |world: &World| world.now.saturating_sub(world.oracle.acknowledged_at) < 5 * SECOND;
    if serves(world) {
        return;
    }
    let standbys = world.active_members().filter(|(_, it)| !it.zombie && it.standby().is_some());
    let longest = standbys.max_by_key(|(_, it)| it.data.as_ref().map(|data| data.wal.position()));
    if let Some((m, _)) = longest {
        world.request_forced_promotion(m, world.api.record.epoch);
    }
    let end = world.now + PATIENCE;
    while world.violation.is_none() && world.now < end && !serves(world) {
        run_until(world, world.now + SECOND);
    }
    if world.violation.is_none() && !serves(world) {
        world.note_limits_of_recovery();
        world.report_violation("L5: a forced promotion does not recover the cluster".to_owned());
    }
}

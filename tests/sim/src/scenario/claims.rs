//! The conditions that a scenario waits for or checks. A scenario is a script for the simulated cluster.
//!
//! A scenario file also stores its expected output, and running the tests with `UPDATE=1` overwrites that
//! output. A failed condition is an error even then. Otherwise an update could hide that a scenario no longer
//! tests what it was written for.
//!
//! An unknown condition is an error, too. If it counted as false, `not` followed by a misspelled condition
//! would always hold.

use anyhow::Context;
use ha::{Gate, MemberName, Names};

use crate::dice::SECOND;
use crate::member::{LongAct, Member, PostgresState};
use crate::world::World;

#[allow(clippy::too_many_lines, reason = "one arm per condition")]
pub(super) fn holds(world: &World, words: &[&str]) -> anyhow::Result<bool> {
    let any = |name: &str, is: &dyn Fn(&Member) -> bool| {
        world.members.iter().any(|member| member.name.0 == name && is(member))
    };
    let record = &world.api.record;
    Ok(match words {
        ["not", rest @ ..] => !holds(world, rest)?,
        ["open", name] => any(name, &|member| !member.zombie && member.has_open_gate()),
        ["closed", name] => {
            any(name, &|member| member.primary().is_some_and(|primary| primary.gate == Gate::Closed))
        }
        ["streams", name] => {
            any(name, &|member| member.standby().is_some_and(|standby| standby.conn.is_some()))
        }
        ["follows", name, upstream] => {
            let follows = find_member(world, name)?.standby().and_then(|standby| standby.conn);
            let from = follows.and_then(|conn| world.conns.get(&conn)).map(|conn| conn.primary);
            from.and_then(|from| world.members.get(from)).is_some_and(|from| from.name.0 == *upstream)
        }
        ["sealed", name] => any(name, &|member| member.promise.sealed_below > record.epoch),
        ["suspects", name] => {
            let agent = find_member(world, name)?.agent();
            agent.is_some_and(|agent| agent.decision.suspects.is_some())
        }
        ["leader", name] => record.leader.as_ref().is_some_and(|leader| leader.name.0 == *name),
        ["epoch", epoch] => record.epoch.0.to_string() == *epoch,
        ["timeline", timeline] => record.timeline.0.to_string() == *timeline,
        ["lost"] => world.api.hidden.is_some(),
        ["switchover"] => record.handover.is_some(),
        ["acks", count] => {
            record.electorates.len() == 1
                && record.current_electorate().is_some_and(|newest| newest.acks.to_string() == *count)
        }
        ["electorate", count] => {
            record.electorates.len() == 1
                && record.fence_xid.is_some()
                && record
                    .current_electorate()
                    .is_some_and(|newest| newest.members.len().to_string() == *count)
        }
        ["electorates", count] => record.electorates.len().to_string() == *count,
        ["counts", name] => {
            let id = find_member(world, name)?.id();
            record.electorates.iter().any(|electorate| electorate.members.contains(&id))
        }
        ["names", name, acks, "of", members @ ..] => {
            let named = members.iter().map(|name| Ok(find_member(world, name)?.promise.incarnation));
            let named = named.collect::<anyhow::Result<_>>()?;
            let wanted = Names::Quorum { members: named, acks: acks.parse()? };
            any(name, &|member| {
                member
                    .primary()
                    .is_some_and(|primary| primary.names == wanted && primary.next_names.is_none())
            })
        }
        ["route", name] => {
            let boot = find_member(world, name)?.pod.as_ref().map(|pod| pod.boot);
            boot.is_some() && world.api.route.map(|(_, boot)| boot) == boot
        }
        ["promoting", name] => {
            any(name, &|member| member.standby().is_some_and(|standby| standby.promoting.is_some()))
        }
        ["waiting", name] => {
            any(name, &|member| member.primary().is_some_and(|primary| !primary.waiting.is_empty()))
        }
        ["out-of-recovery", name] => any(name, &|member| member.primary().is_some()),
        ["down", name] => {
            find_member(world, name)?.pod.as_ref().is_some_and(|pod| matches!(pod.state, PostgresState::Down))
        }
        ["away", name] => find_member(world, name)?.pod.is_none(),
        ["rewinding", name] => {
            find_member(world, name)?.promise.rewinding || busy(world, name)? == Some(LongAct::Rewind)
        }
        ["cloning", name] => busy(world, name)? == Some(LongAct::Clone),
        ["acknowledged"] => world.now.saturating_sub(world.oracle.acknowledged_at) <= SECOND,
        // `name` is the primary that most recently acknowledged a commit to a client.
        ["acknowledges", name] => {
            let last = world.oracle.acknowledged_on.and_then(|m| world.members.get(m));
            last.map(|member| &member.name) == Some(&find_member(world, name)?.name)
        }
        // The recorded leader has every acknowledged commit, in an order that fits what clients saw.
        ["kept"] => world.client_violation().is_none(),
        // The WAL of `name` is a proper prefix of the WAL of `other`.
        ["behind", name, other] => {
            let (ends, others, common) = logs(world, name, other)?;
            common == ends && ends < others
        }
        // `name` has WAL that `other` lacks.
        ["ahead", name, other] => {
            let (ends, _, common) = logs(world, name, other)?;
            common < ends
        }
        // `name` has more WAL than `other`. The content is not compared.
        ["longer", name, other] => {
            let (ends, others, _) = logs(world, name, other)?;
            ends > others
        }
        _ => anyhow::bail!("no such condition"),
    })
}

/// The member with this name. Ignores zombies: leftover processes of a member that are still running.
fn find_member<'a>(world: &'a World, name: &str) -> anyhow::Result<&'a Member> {
    let name = MemberName(name.to_owned());
    world
        .members
        .iter()
        .find(|member| !member.zombie && member.name == name)
        .with_context(|| format!("no member {}", name.0))
}

fn busy(world: &World, name: &str) -> anyhow::Result<Option<LongAct>> {
    let agent = find_member(world, name)?.agent();
    Ok(agent.and_then(|agent| agent.busy))
}

/// The ends of two members' WAL, and the length of their common prefix.
fn logs(world: &World, name: &str, other: &str) -> anyhow::Result<(usize, usize, usize)> {
    let (Some(one), Some(other)) = (&find_member(world, name)?.data, &find_member(world, other)?.data) else {
        return Ok((0, 0, 0));
    };
    Ok((one.wal.end(), other.wal.end(), one.wal.common(&other.wal)))
}

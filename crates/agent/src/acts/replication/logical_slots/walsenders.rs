//! Ends the leader's walsenders that endanger commits.

use std::time::Duration;

use ha::Condition;
use postgres::Session;
use postgres::replication::logical_slots::consumers::{Sender, max_senders, senders};

use crate::clock;
use crate::member::Member;

/// A peer that has been silent for longer is not trying to connect.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

pub(super) async fn end_harmful(member: &Member, session: &Session) -> anyhow::Result<()> {
    let (all, limit) = tokio::try_join!(senders(session), max_senders(session))?;
    for sender in all.iter().filter(|sender| sender.poses_as_member()) {
        tracing::warn!(
            role = sender.role,
            application_name = sender.application_name,
            "ending a consumer that could acknowledge commits in a member's name; give it another application_name"
        );
        sender.end(session).await?;
    }
    if let Some(newest) = all.iter().find(|sender| sender.is_logical)
        && all.len() + needed_senders(member, &all) > limit
    {
        tracing::warn!(
            role = newest.role,
            application_name = newest.application_name,
            "ending the newest consumer, because a member finds no free walsender; raise max_wal_senders"
        );
        newest.end(session).await?;
    }
    Ok(())
}

/// How many more walsenders the members need now. This one needs one to make a failover slot.
fn needed_senders(member: &Member, all: &[Sender]) -> usize {
    let (heard, now) = (member.channel.heard(), clock::now());
    let of_peers = heard.values().filter(|peer| now.since(peer.heard_at) < HEARD_WITHIN).map(|peer| {
        let role = ha::types::application_name(peer.announcement.member.incarnation);
        let needed: usize = match peer.announcement.condition {
            Condition::Empty | Condition::Cloning => 2,
            Condition::Standby | Condition::Starting => 1,
            _ => 0,
        };
        needed.saturating_sub(all.iter().filter(|sender| sender.role == role).count())
    });
    let slots = member.server.facts.get().logical_slots;
    let alters =
        slots.is_some_and(|slots| slots.can_fail_over && slots.valid().any(|slot| !slot.is_failover));
    of_peers.sum::<usize>() + usize::from(alters)
}

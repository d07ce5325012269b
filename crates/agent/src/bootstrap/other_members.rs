//! Finds the peers that are creating the first data directory too.

use std::time::Duration;

use anyhow::bail;
use ha::{Condition, MemberName};

use crate::clock;
use crate::member::Member;
use crate::peers::Channel;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// If a peer stays silent for this long, this member stops waiting for that peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits while a member with a lower ordinal restores. Only one member restores; the others clone its data.
pub(super) async fn wait_for_lower_ordinals(member: &Member) -> anyhow::Result<()> {
    loop {
        if member.record.get().record().is_some_and(|record| record.phase.has_data()) {
            bail!("another member was faster");
        }
        if !is_lower_ordinal_initialising(member) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn is_lower_ordinal_initialising(member: &Member) -> bool {
    let me = member.config.member();
    initialising(&member.channel).any(|name| (name.ordinal(), &name) < (me.ordinal(), &me))
}

pub(super) fn initialising(channel: &Channel) -> impl Iterator<Item = MemberName> {
    let (heard, now) = (channel.heard(), clock::now());
    heard.into_iter().filter_map(move |(name, peer)| {
        // Wait for a peer that has data: it is restoring, or has finished and will write the record.
        let is_empty = matches!(peer.announcement.condition, Condition::Unknown | Condition::Empty);
        (!peer.announcement.passive && !is_empty && now.since(peer.heard_at) < PEER_TIMEOUT).then_some(name)
    })
}

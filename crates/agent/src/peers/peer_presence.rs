//! Decides whether a peer counts as present for routing, status and backups. Elections use other timeouts.

use std::time::Duration;

use ha::{Instant, Peer};

const PEER_ABSENT_AFTER: Duration = Duration::from_secs(5);

pub(crate) fn is_present(peer: &Peer, now: Instant) -> bool {
    now.since(peer.heard_at) < PEER_ABSENT_AFTER
}

/// Whether the peer is present, and will be able to lead after this member has gone.
pub(crate) fn may_succeed(peer: &Peer, now: Instant) -> bool {
    is_present(peer, now) && !peer.announcement.terminating && !peer.announcement.passive
}

//! Archives the last WAL of a leader that stops without a successor.
//!
//! Normally the next leader archives that WAL. A cluster that is stopped or deleted has no next leader, so
//! without this module a restore would lack the last minute of writes. The WAL is pushed to the archive after
//! PostgreSQL has stopped, because a clean shutdown finishes the last segment.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ha::Timeline;

use super::wal_push;
use crate::backups::BackupContext;
use crate::backups::archive_state::destination::Destination;
use crate::backups::archive_state::duty::Duty;
use crate::clock;
use crate::peers::peer_presence::may_succeed;

/// How long the push may delay the pod's termination. Clients of a single-member cluster wait meanwhile (B5).
const PUSH_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct FinalPush {
    destinations: Vec<Arc<Destination>>,
    timeline: Timeline,
}

impl FinalPush {
    /// Call this before PostgreSQL stops, while the member still leads. Returns `None` unless this member
    /// archives WAL, its pod is terminating, and every peer is terminating, absent or passive.
    pub(crate) fn plan(context: &BackupContext) -> Option<Self> {
        let Duty::Push { timeline, .. } = *context.archiving.duty.borrow() else { return None };
        let (peers, now) = (context.channel.heard(), clock::now());
        let is_last = !peers.values().any(|peer| may_succeed(peer, now));
        let mut destinations = context.archiving.destinations.borrow().clone();
        destinations.retain(|destination| destination.is_connected());
        (is_last && *context.server.postmaster.terminating().borrow())
            .then_some(Self { destinations, timeline })
    }

    pub(crate) async fn run(self, context: &BackupContext) {
        join_all(self.destinations.iter().map(|destination| self.push(context, destination))).await;
    }

    async fn push(&self, context: &BackupContext, destination: &Destination) {
        let pushed =
            tokio::time::timeout(PUSH_TIMEOUT, wal_push::push_once(context, destination, self.timeline))
                .await;
        if let Err(error) = pushed.unwrap_or_else(|late| Err(late.into())) {
            let (repository, error) = (destination.name(), format!("{error:#}"));
            tracing::warn!(
                repository,
                error,
                "the last WAL could not be archived, so only the volume has it"
            );
        }
    }
}

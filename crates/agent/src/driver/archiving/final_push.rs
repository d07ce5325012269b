//! Archives the last WAL of a leader that stops without a successor.
//!
//! A successor would archive it. But a cluster that is stopped or deleted has none, and a restore would lack the writes
//! of its last minute. PostgreSQL finishes its last segment in a clean stop, so the push follows the stop.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ha::Timeline;

use super::wal_push;
use crate::clock;
use crate::driver::archive_state::destination::Destination;
use crate::driver::archive_state::duty::Duty;
use crate::driver::context::Context;

/// How long the push may delay the end of the pod. Clients of a single member wait for its restart meanwhile (B5).
const BOUND: Duration = Duration::from_secs(10);
/// A peer that was silent for so long is no successor.
const SILENT: Duration = Duration::from_secs(5);

pub(in crate::driver) struct FinalPush {
    destinations: Vec<Arc<Destination>>,
    timeline: Timeline,
}

impl FinalPush {
    /// Call this before the stop, while the member still leads. `None` unless its pod ends and no other member stays.
    pub(in crate::driver) fn plan(context: &Context) -> Option<Self> {
        let Duty::Push { timeline, .. } = *context.archiving.duty.borrow() else { return None };
        let (peers, now) = (context.channel.heard(), clock::now());
        let is_last =
            peers.values().all(|it| it.announcement.terminating || now.since(it.heard_at) >= SILENT);
        let mut destinations = context.archiving.destinations.borrow().clone();
        destinations.retain(|destination| destination.is_connected());
        (is_last && *context.postmaster.terminating().borrow()).then_some(Self { destinations, timeline })
    }

    pub(in crate::driver) async fn run(self, context: &Context) {
        join_all(self.destinations.iter().map(|destination| self.push(context, destination))).await;
    }

    async fn push(&self, context: &Context, destination: &Destination) {
        let pushed =
            tokio::time::timeout(BOUND, wal_push::push_once(context, destination, self.timeline)).await;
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

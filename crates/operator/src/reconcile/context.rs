//! The clients, configuration and caches that all reconciliations of clusters share.

use kubernetes::{Calls, events::EventRecorder};
use tokio::sync::Semaphore;

use super::election_pause::ElectionPauses;
use super::update_queue::UpdateQueue;
use crate::{
    apply::Applier, build::network_policy::OperatorPods, config::Defaults, metrics::ReconcileMetrics,
};

/// Except for `update_queue`, the mutable state in this context is only an optimization. No decision depends on it.
pub struct ReconcileContext {
    pub applier: Applier,
    pub events: EventRecorder,
    /// Identifies the operator's pods, so that the members' network policy can let them connect.
    pub operator_pods: OperatorPods,
    pub defaults: Defaults,
    pub metrics: ReconcileMetrics,
    pub election_pauses: ElectionPauses,
    pub update_queue: Option<UpdateQueue>,
    /// Limits how many clusters are reconciled at once. The `Controller`'s own concurrency limit is not used,
    /// because a new cluster should get its first status before it waits for a slot. The semaphore is closed
    /// when the operator stops.
    pub reconcile_slots: Semaphore,
}

impl ReconcileContext {
    pub fn calls(&self) -> &Calls {
        self.applier.calls()
    }
}

//! What every reconciliation needs.

use kubernetes::{Calls, events::EventRecorder};
use tokio::sync::Semaphore;

use super::election_pause::ElectionPauses;
use crate::{
    apply::Applier, backoff::Backoff, build::network_policy::OperatorPods, config::Defaults, metrics::Metrics,
};

/// The fields that change only save work. No decision depends on them.
pub struct Context {
    pub applier: Applier,
    pub events: EventRecorder,
    /// The pods of this operator, which members allow to connect.
    pub operator_pods: OperatorPods,
    pub defaults: Defaults,
    pub metrics: Metrics,
    /// Pauses after errors.
    pub backoff: Backoff,
    pub election_pauses: ElectionPauses,
    /// Limits how many clusters are reconciled at once. The controller itself has no limit, so that a new cluster gets
    /// its first status without waiting. Closed when the operator stops.
    pub turns: Semaphore,
}

impl Context {
    pub fn calls(&self) -> &Calls {
        self.applier.calls()
    }
}

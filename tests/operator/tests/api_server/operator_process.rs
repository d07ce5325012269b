//! Runs an operator inside the test process. It has its own Tokio runtime, so a test can stop all its tasks.
//!
//! The operator uses the real watches, reconciliation and error policy. Only the leader election among
//! operator processes is left out; [`crate::election`] tests it with real processes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kube::client::ClientBuilder;
use kubernetes::Calls;
use kubernetes::client::{for_calls, for_watches};
use kubernetes::events::EventRecorder;
use operator::apply::Applier;
use operator::build::network_policy::OperatorPods;
use operator::config::Defaults;
use operator::metrics::ReconcileMetrics;
use operator::reconcile::{ElectionPauses, ReconcileContext};
use operator::runner::run_controller;
use tokio::runtime::Runtime;

use crate::traffic::Traffic;
use crate::wait;
use crate::world::{CALL_TIMEOUT, OperatorWorld, operator_config};

pub(crate) fn defaults() -> Defaults {
    let images = [(17, "registry.test/postgres:17.6"), (18, "registry.test/postgres:18.1")];
    Defaults {
        images: images.map(|(major, image)| (major, image.to_owned())).into(),
        major: 17,
        agent_image: "registry.test/matriarch:1".to_owned(),
        allow_host_access: false,
        platform: operator::config::Platform::default(),
    }
}

/// An operator that reconciles one namespace. Dropping it kills it.
pub(crate) struct TestOperator {
    pub(crate) traffic: Traffic,
    runtime: Option<Runtime>,
}

impl TestOperator {
    pub(crate) async fn start(world: &OperatorWorld) -> Self {
        Self::start_with(world, defaults(), None).await
    }

    /// If `writes` is set, the operator crashes after that many writes.
    pub(crate) async fn start_with(world: &OperatorWorld, defaults: Defaults, writes: Option<usize>) -> Self {
        let config = operator_config().await;
        let traffic = Traffic::new(writes);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("operator")
            .enable_all()
            .build()
            .unwrap();
        {
            let _inside = runtime.enter();
            let calls = ClientBuilder::try_from(for_calls(config.clone(), CALL_TIMEOUT)).unwrap();
            let calls = Calls::new(calls.with_layer(&traffic).build(), CALL_TIMEOUT);
            let watches = ClientBuilder::try_from(for_watches(config)).unwrap().with_layer(&traffic).build();
            let context = context(calls, defaults);
            let (namespace, metrics) = (Some(world.namespace.clone()), context.metrics.clone());
            runtime.spawn(run_controller(context, watches, namespace, metrics, std::future::pending()));
        }
        Self { traffic, runtime: Some(runtime) }
    }

    /// Waits until a period of length `during` passes in which the operator writes nothing.
    pub(crate) async fn wait_until_quiet(&self, during: Duration) {
        let started = Instant::now();
        wait::until(&format!("no write for {during:?}"), async || {
            let last = self.traffic.writes().last().map_or(started, |write| write.at.max(started));
            if last.elapsed() >= during { Ok(()) } else { Err(self.traffic.since(started)) }
        })
        .await;
    }

    pub(crate) async fn wait_for_crash(&self) {
        let check = async || if self.traffic.crashed() { Ok(()) } else { Err(self.traffic.writes()) };
        wait::until("the crash", check).await;
    }

    /// Stops all tasks of the operator without any cleanup.
    pub(crate) fn kill(self) {
        drop(self);
    }
}

impl Drop for TestOperator {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

pub(crate) fn context(calls: Calls, defaults: Defaults) -> Arc<ReconcileContext> {
    Arc::new(ReconcileContext {
        reconcile_slots: tokio::sync::Semaphore::new(4),
        events: EventRecorder::new(calls.clone(), "matriarch-operator", "under-test"),
        applier: Applier::new(calls),
        operator_pods: OperatorPods {
            namespace: "matriarch-system".to_owned(),
            labels: [("app.kubernetes.io/name".to_owned(), "matriarch-operator".to_owned())].into(),
        },
        defaults,
        metrics: ReconcileMetrics::new().0,
        election_pauses: ElectionPauses::default(),
        update_queue: operator::reconcile::UpdateQueue::with_places(5),
    })
}

/// Returns a client that has the operator's rights and records its writes in `traffic`.
pub(crate) async fn recorded_calls(traffic: &Traffic) -> Calls {
    let config = for_calls(operator_config().await, CALL_TIMEOUT);
    Calls::new(ClientBuilder::try_from(config).unwrap().with_layer(traffic).build(), CALL_TIMEOUT)
}

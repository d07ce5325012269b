//! Starts the parts of the operator: clients, leader election, controllers and HTTP endpoints.
//!
//! Only the leading operator replica reconciles. When it loses the leadership, the process exits and
//! Kubernetes restarts it, so that no stale in-memory state remains.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Context as _;
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use kubernetes::{
    Calls,
    client::{Clients, Origin},
    events::EventRecorder,
};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::{
    apply::Applier,
    backups::BackupsContext,
    build::network_policy::OperatorPods,
    config::{Defaults, RunArgs, find_cluster_domain},
    databases::DatabasesContext,
    http,
    metrics::ReconcileMetrics,
    namespace_deletion,
    reconcile::{ElectionPauses, ReconcileContext},
    runner::run_controller,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for unfinished reconciliations after SIGTERM or SIGINT.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

mod leadership;

use leadership::ReplicaLeadership;

/// Runs the operator until SIGTERM or SIGINT.
///
/// # Errors
/// The operator could not start, or lost the leadership.
pub async fn run_operator(args: RunArgs) -> anyhow::Result<()> {
    let defaults = read_defaults(&args)?;
    let RunArgs {
        watch_namespaces,
        leader_election_namespace,
        identity,
        pod_labels,
        http: address,
        concurrency,
        ..
    } = args;
    let (metrics, registry) = ReconcileMetrics::new();
    let clients =
        Clients::build(Origin::Infer, REQUEST_TIMEOUT).await.context("client for the API server")?;
    let clients = clients.with_observer(Origin::Infer, REQUEST_TIMEOUT, Arc::new(metrics.clone()));
    let calls = Calls::new(clients.calls.clone(), REQUEST_TIMEOUT);

    let ready = Arc::new(AtomicBool::new(false));
    let state = http::HttpState { ready: ready.clone(), metrics: Arc::new(registry) };
    let mut server = tokio::spawn(http::serve(address, state));

    let signal = stop_signal();
    tokio::pin!(signal);
    let namespace = leader_election_namespace.unwrap_or_else(|| clients.namespace.clone());
    let mut leadership = ReplicaLeadership::join_election(&clients, &namespace, &identity)?;
    let connected = leadership.set_ready_when_connected(ready.clone());
    tracing::info!(identity, namespace, "waiting for the leadership");
    tokio::select! {
        () = leadership.wait_until_won() => {}
        ended = &mut server => match ended.context("http task")?.context("serve http")? {},
        never = connected => match never {},
        signal = &mut signal => {
            tracing::info!(signal, "stopping");
            leadership.release().await;
            return Ok(());
        }
    }
    ready.store(true, Ordering::Relaxed);
    metrics.set_leading(true);

    let events = EventRecorder::new(calls.clone(), "matriarch-operator", &identity);
    let databases = Arc::new(DatabasesContext::new(calls.clone(), events.clone()));
    let backups = Arc::new(BackupsContext::new(calls.clone(), events.clone(), metrics.clone()));
    let labels = pod_labels.into_iter().collect();
    let context = Arc::new(ReconcileContext {
        events,
        applier: Applier::new(calls),
        operator_pods: OperatorPods { namespace: clients.namespace.clone(), labels },
        defaults,
        metrics: metrics.clone(),
        election_pauses: ElectionPauses::default(),
        reconcile_slots: Semaphore::new(concurrency.into()),
    });
    let scopes = watched_scopes(watch_namespaces);
    tracing::info!(?scopes, "working");
    let stop = CancellationToken::new();
    let mut controllers = FuturesUnordered::new();
    for scope in scopes {
        let (client, stopped) = (|| clients.watches.clone(), || stop.clone().cancelled_owned());
        controllers.extend([
            run_controller(context.clone(), client(), scope.clone(), metrics.clone(), stopped())
                .boxed_local(),
            run_controller(databases.clone(), client(), scope.clone(), metrics.clone(), stopped())
                .boxed_local(),
            run_controller(backups.clone(), client(), scope.clone(), metrics.clone(), stopped())
                .boxed_local(),
        ]);
        let calls = context.calls().clone();
        tokio::spawn(namespace_deletion::handle_deletions(calls, client(), scope, metrics.clone()));
    }
    tokio::select! {
        _ = controllers.next() => Err(anyhow::anyhow!("a controller ended")),
        ended = &mut server => match ended.context("http task")?.context("serve http")? {},
        () = leadership.wait_until_lost() => Err(anyhow::anyhow!("the leadership was lost")),
        signal = &mut signal => {
            tracing::info!(signal, "stopping");
            stop.cancel();
            context.reconcile_slots.close();
            // Let the reconciliations end before releasing the leadership. Two leading operators
            // would do no harm, but they would repeat each other's writes.
            let last_reconciliations = tokio::time::timeout(SHUTDOWN_TIMEOUT, async {
                tokio::select! {
                    _ = controllers.count() => {}
                    () = leadership.wait_until_lost() => {}
                }
            });
            if last_reconciliations.await.is_err() {
                tracing::warn!("reconciliations did not end in time");
            }
            leadership.release().await;
            Ok(())
        }
    }
}

fn read_defaults(args: &RunArgs) -> anyhow::Result<Defaults> {
    let mut platform = args.platform.clone();
    let own_domain = || find_cluster_domain(&std::fs::read_to_string("/etc/resolv.conf").ok()?);
    platform.cluster_domain = platform.cluster_domain.or_else(own_domain);
    let defaults = Defaults::new(&args.default_images, args.default_major, args.agent_image.clone());
    Ok(Defaults { allow_host_access: args.allow_host_access, platform, ..defaults.context("flags")? })
}

/// Returns the scope of each controller: one namespace, or `None` for all namespaces.
fn watched_scopes(namespaces: Vec<String>) -> Vec<Option<String>> {
    if namespaces.is_empty() { vec![None] } else { namespaces.into_iter().map(Some).collect() }
}

async fn stop_signal() -> &'static str {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut terminate), Ok(mut interrupt)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    }
}

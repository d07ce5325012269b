//! Starts the parts of the operator: clients, leader election, controllers and HTTP endpoints.
//!
//! Only the leading operator replica reconciles. When it loses the leadership, it drops its controllers
//! with all their state and campaigns again. An exit would become a crash loop while the API server is slow.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Context as _;
use elector::{Elector, Settings};
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use kubernetes::{
    Calls,
    client::{Clients, Origin},
    events::EventRecorder,
    rollback::wait_for_rollback,
};
use tokio::{sync::Semaphore, task::JoinSet};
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
    reconcile::{ElectionPauses, ReconcileContext, UpdateQueue},
    runner::run_controller,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for unfinished reconciliations after SIGTERM or SIGINT.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// The Lease of the election among the replicas. It lasts 30 s by default. With 15 s, no replica could lead while
/// the API server takes 3 s to answer. With a minute, the status would be stale for that long when the leader's
/// node is lost.
const LEASE: &str = "matriarch-operator";

/// Runs the operator until SIGTERM or SIGINT.
///
/// # Errors
/// The operator could not start, or one of its parts has ended.
pub async fn run_operator(args: RunArgs) -> anyhow::Result<()> {
    let defaults = read_defaults(&args)?;
    let (metrics, registry) = ReconcileMetrics::new();
    let clients =
        Clients::build(Origin::Infer, REQUEST_TIMEOUT).await.context("client for the API server")?;
    let clients = clients.with_observer(Origin::Infer, REQUEST_TIMEOUT, Arc::new(metrics.clone()));

    let ready = Arc::new(AtomicBool::new(false));
    let state = http::HttpState { ready: ready.clone(), metrics: Arc::new(registry) };
    let server = tokio::spawn(http::serve(args.http, state));

    let namespace = args.leader_election_namespace.as_ref().unwrap_or(&clients.namespace);
    let mut settings = Settings::new(LEASE, namespace, &args.identity);
    settings.ttl = Duration::from_secs(args.lease_seconds);
    // The Helm chart creates an empty Lease. Let the first replica acquire it at once, instead of after
    // `ttl`. If the Lease is ever recreated, two replicas may then lead briefly, which does no harm.
    settings.fresh_is_free = true;
    let elector = Elector::start(&clients, settings)?;
    let set_ready_when_connected = async {
        if elector.view().wait_for(|view| view.confirmed.is_some()).await.is_ok() {
            ready.store(true, Ordering::Relaxed);
        }
        std::future::pending::<Infallible>().await
    };
    let stop = CancellationToken::new();
    let calls = Calls::new(clients.calls.clone(), REQUEST_TIMEOUT);
    let terms = async {
        loop {
            tracing::info!(identity = args.identity, namespace, "waiting for the leadership");
            let Some(mut lead) = stop.run_until_cancelled(elector.lead()).await else {
                return Ok(());
            };
            ready.store(true, Ordering::Relaxed);
            metrics.set_leading(true);
            tokio::select! {
                biased;
                () = lead.lost() => {}
                () = Box::pin(wait_for_rollback(&calls, namespace, LEASE)) => {
                    tracing::warn!("the operator's Lease has gone back, as after a restore of etcd; reading all objects again");
                    metrics.set_leading(false);
                    metrics.forget_clusters();
                    continue;
                }
                ended = Box::pin(run_controllers(&args, &defaults, &clients, &metrics, &stop)) => return ended,
            }
            metrics.set_leading(false);
            metrics.forget_clusters();
            tracing::warn!(
                "the leadership was lost, so this replica has stopped reconciling; if this repeats, check the API server's latency and this pod's CPU"
            );
        }
    };
    // Let the reconciliations end before releasing the leadership. Two leading operators
    // would do no harm, but they would repeat each other's writes.
    let shutdown = async {
        let signal = kubernetes::signals::wait_for_stop().await;
        tracing::info!(signal, "stopping");
        stop.cancel();
        tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
    };
    tokio::select! {
        ended = terms => ended?,
        ended = server => match ended.context("http task")?.context("serve http")? {},
        never = set_ready_when_connected => match never {},
        () = shutdown => tracing::warn!("reconciliations did not end in time"),
    }
    elector.leave().await;
    Ok(())
}

/// Runs until `stop` is cancelled and the reconciliations have ended. Dropping the future aborts them.
async fn run_controllers(
    args: &RunArgs,
    defaults: &Defaults,
    clients: &Clients,
    metrics: &ReconcileMetrics,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let calls = Calls::new(clients.calls.clone(), REQUEST_TIMEOUT);
    let events = EventRecorder::new(calls.clone(), "matriarch-operator", &args.identity);
    let databases = Arc::new(DatabasesContext::new(calls.clone(), events.clone()));
    let backups = Arc::new(BackupsContext::new(calls.clone(), events.clone(), metrics.clone()));
    let labels = args.pod_labels.iter().cloned().collect();
    let context = Arc::new(ReconcileContext {
        events,
        applier: Applier::new(calls),
        operator_pods: OperatorPods { namespace: clients.namespace.clone(), labels },
        defaults: defaults.clone(),
        metrics: metrics.clone(),
        election_pauses: ElectionPauses::default(),
        update_queue: UpdateQueue::with_places(args.max_concurrent_updates),
        reconcile_slots: Semaphore::new(args.concurrency.into()),
    });
    let scopes = watched_scopes(args.watch_namespaces.clone());
    tracing::info!(?scopes, "working");
    let mut deletions = JoinSet::new();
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
        deletions.spawn(namespace_deletion::handle_deletions(calls, client(), scope, metrics.clone()));
    }
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        _ = controllers.next() => anyhow::bail!("a controller ended"),
    }
    context.reconcile_slots.close();
    controllers.count().await;
    Ok(())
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

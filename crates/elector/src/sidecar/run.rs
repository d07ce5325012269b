//! Starts the sidecar's election, HTTP server and tasks, and leaves the election on shutdown.

use std::{convert::Infallible, process::ExitCode, sync::Arc};

use anyhow::Context as _;
use kubernetes::Calls;
use kubernetes::endpoint_slices::EndpointTarget;
use tokio::{net::TcpListener, task::JoinSet};

use super::{
    api_clients::build_clients,
    guarded_command::{self, CommandContext, CommandTimes},
    hooks::Hooks,
    http::{self, StatusReporter},
    metrics::ElectorMetrics,
    options::Options,
    pod_label::{self, OwnPod},
    service_pointer::ServicePointer,
};
use crate::{Elector, Settings, elector::ElectorHandle};

/// Runs until the process gets SIGTERM or SIGINT, or until the command of `--run` ends.
///
/// # Errors
/// If the options are invalid, or something cannot be started.
pub async fn run_sidecar(options: Options) -> anyhow::Result<ExitCode> {
    let name = candidate_name(&options)?;
    let mut settings = Settings::new(&options.election, "", &name);
    (settings.ttl, settings.priority, settings.uid) =
        (options.ttl, options.priority, options.pod_uid.clone());
    let times = settings.check()?;
    let listener = match options.http.0 {
        Some(address) => {
            Some(listener::bind(address).with_context(|| format!("cannot listen on {address} (--http)"))?)
        }
        None => None,
    };
    if let Some(listener) = &listener {
        let answers = listener.local_addr().context("the address of --http")?;
        tracing::info!(%answers, "listening");
    }
    let metrics = ElectorMetrics::default();
    let clients = build_clients(&options, times.call(), Arc::new(metrics.clone())).await?;
    settings.namespace = options.election_namespace.clone().unwrap_or_else(|| clients.namespace.clone());
    let namespace = settings.namespace.clone();
    let calls = Calls::new(clients.calls.clone(), times.call());

    let pod_label = options
        .label_pods
        .clone()
        .map(|label| Ok::<_, anyhow::Error>((label, own_pod(&options, &clients.namespace)?)));
    let pod_label = pod_label.transpose().context("--label-pods")?;
    let pointer =
        options.service.as_ref().map(|service| service_pointer(&options, &clients.namespace, service));
    let pointer = pointer.transpose().context("--service")?;

    let elector = Elector::start(&clients, settings)?;
    tracing::info!(
        election = options.election, namespace, id = name, identity = elector.identity(), ttl = ?options.ttl, "joined the election as a candidate"
    );
    let handle = elector.handle();
    let reporter = StatusReporter::new(
        handle.clone(),
        name.clone(),
        options.ttl,
        metrics.clone(),
        options.allow_remote_step_down,
    );

    let mut tasks = JoinSet::new();
    if let Some((label, pod)) = pod_label {
        tasks.spawn(pod_label::keep_current(calls.clone(), pod, label, handle.clone(), times.renew()));
    }
    if let Some(pointer) = pointer {
        tasks.spawn(pointer.keep_current(calls.clone(), handle.clone(), times.retry()));
    }
    let context =
        CommandContext { election: options.election.clone(), leader: String::new(), me: name, epoch: None };
    let command_times = CommandTimes { ttl: options.ttl, grace: options.run_grace };
    let hooks = Hooks { lead: options.exec_on_lead.clone(), follow: options.exec_on_follow.clone() };
    if hooks.lead.is_some() || hooks.follow.is_some() {
        tasks.spawn(hooks.run_commands(handle.clone(), reporter.clone(), context.clone(), command_times));
    }
    tasks.spawn(print_leaders(reporter.clone(), metrics));

    let mut command = tokio::spawn(run_command(options.run, handle, context, command_times));
    let ended = tokio::select! {
        signal = kubernetes::signals::wait_for_stop() => {
            tracing::info!(signal, "stopping");
            Ok(ExitCode::SUCCESS)
        }
        code = &mut command => {
            code.context("the task of --run")?.map(ExitCode::from).context("the command of --run")
        }
        never = serve_http(listener, reporter) => match never {},
    };
    // If this process leads, `leave` ends its term. The tasks then stop acting as the leader, and the command
    // of `--run` is stopped.
    elector.leave().await;
    ended
}

async fn run_command(
    words: Vec<String>,
    handle: ElectorHandle,
    context: CommandContext,
    command_times: CommandTimes,
) -> std::io::Result<u8> {
    if words.is_empty() {
        return std::future::pending().await;
    }
    guarded_command::run_while_elected(handle, words, context, command_times).await
}

async fn serve_http(listener: Option<TcpListener>, reporter: StatusReporter) -> Infallible {
    match listener {
        Some(listener) => http::serve(listener, reporter).await,
        None => std::future::pending().await,
    }
}

fn candidate_name(options: &Options) -> anyhow::Result<String> {
    if let Some(name) = options.id.clone().or_else(|| options.pod_name.clone()) {
        return Ok(name);
    }
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").context("no --id, and no host name")?;
    Ok(host.trim().to_owned())
}

fn own_pod(options: &Options, namespace: &str) -> anyhow::Result<OwnPod> {
    let of_env = |value: &Option<String>, variable: &str| {
        value.clone().filter(|value| !value.is_empty()).with_context(|| {
            format!("needs the variable {variable}, which the downward API gives (see examples/elector)")
        })
    };
    Ok(OwnPod {
        namespace: namespace.to_owned(),
        name: of_env(&options.pod_name, "POD_NAME")?,
        uid: of_env(&options.pod_uid, "POD_UID")?,
    })
}

fn service_pointer(options: &Options, namespace: &str, service: &str) -> anyhow::Result<ServicePointer> {
    let pod = own_pod(options, namespace)?;
    let node = options.node_name.as_deref().context("needs the variable NODE_NAME")?;
    anyhow::ensure!(!options.pod_ip.is_empty(), "needs the variable POD_IP");
    let (addresses, node) = (options.pod_ip.clone(), node.to_owned());
    let target = EndpointTarget { pod: pod.name, uid: pod.uid, addresses, node, zone: None };
    Ok(ServicePointer { namespace: namespace.to_owned(), service: service.to_owned(), target })
}

/// Prints each new leader on standard output, like Kubernetes' old `leader-elector` sidecar.
async fn print_leaders(reporter: StatusReporter, metrics: ElectorMetrics) {
    let mut status = reporter.status();
    let mut printed = String::new();
    loop {
        metrics.count_epoch(status.epoch);
        if !status.name.is_empty() && status.name != printed {
            println!("{} is the leader", status.name);
            printed.clone_from(&status.name);
        }
        status = reporter.wait_for_change(&status).await;
    }
}

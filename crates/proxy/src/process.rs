//! Starts the proxy's tasks, accepts clients, and terminates.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;

use anyhow::Context as _;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};
use wire::proxy::ProxyState;

use crate::access::{self, AccessTable};
use crate::agents::{Agents, Route};
use crate::buffers::Buffers;
use crate::certificates::Certificates;
use crate::drain::drain;
use crate::limits::Limits;
use crate::metrics::Metrics;
use crate::places::Places;
use crate::pools::{self, Pools};
use crate::reasons::Reasons;
use crate::server::Servers;
use crate::sessions::Sessions;
use crate::{Flags, client, http, sidecar};

/// What all tasks share.
pub(crate) struct Proxy {
    pub(crate) flags: Flags,
    pub(crate) metrics: Metrics,
    pub(crate) limits: Limits,
    pub(crate) certificates: Rc<Certificates>,
    pub(crate) agents: Rc<Agents>,
    pub(crate) access: AccessTable,
    pub(crate) servers: Servers,
    /// Only in transaction mode.
    pub(crate) pools: Option<Pools>,
    pub(crate) places: Places,
    pub(crate) sessions: Sessions,
    pub(crate) buffers: Buffers,
    pub(crate) reasons: Reasons,
    pub(crate) admits_clients: Cell<bool>,
    pub(crate) last_login: Cell<Instant>,
    /// Each login holds a reference from its startup message on.
    pub(crate) begun_logins: Rc<()>,
    /// The sessions count their time from here.
    pub(crate) started: Instant,
}

pub(crate) async fn run(flags: Flags) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("handle SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("handle SIGINT")?;
    let bind = |ip, port| {
        let address = SocketAddr::new(ip, port);
        listener::bind(address).with_context(|| format!("listen on {address}"))
    };
    let for_clients = sidecar::address_for_clients(&flags);
    let (writers, readers) = (bind(for_clients, flags.listen_port)?, bind(for_clients, flags.read_port)?);
    let probes = bind(flags.bind, flags.http_port)?;
    let (metrics, registry) = Metrics::new();
    let certificates = Rc::new(Certificates::load(&flags)?);
    let state = ProxyState {
        pod: flags.pod.clone(),
        pod_uid: flags.pod_uid.clone(),
        node: flags.node.clone(),
        address: SocketAddr::new(flags.pod_ip, flags.listen_port),
        pod_ips: flags.pod_ips.clone(),
        serving: true,
        quiet_for: None,
        revision: wire::proxy::REVISION,
    };
    let agents = Agents::start(&flags, state, Rc::clone(&certificates), metrics.clone());
    let proxy = Rc::new(Proxy {
        limits: Limits::new(&flags, &metrics),
        servers: Servers::new(Rc::clone(&agents), Rc::clone(&certificates), metrics.clone()),
        pools: flags.pool_size.map(|size| Pools::new(size.into(), &flags, &metrics)),
        places: Places::new(),
        access: AccessTable::default(),
        sessions: Sessions::new(flags.disposable_tables.clone()),
        buffers: Buffers::default(),
        reasons: Reasons::new(metrics.clone()),
        admits_clients: Cell::new(true),
        last_login: Cell::new(Instant::now()),
        begun_logins: Rc::default(),
        started: Instant::now(),
        flags,
        metrics,
        certificates,
        agents,
    });
    spawn_local(http::serve(probes, registry, proxy.metrics.clone()));
    spawn_local(Rc::clone(&proxy.certificates).keep_reloading(proxy.metrics.clone()));
    spawn_local(pools::keep_sweeping(Rc::clone(&proxy)));
    spawn_local(access::keep_checking(Rc::clone(&proxy)));
    spawn_local(announce_runs(Rc::clone(&proxy)));
    spawn_local(follow_definitions(Rc::clone(&proxy)));
    // The listeners stay open until the end, because the remaining sessions need their cancel requests.
    spawn_local(accept_clients(Rc::clone(&proxy), Route::Write, writers));
    spawn_local(accept_clients(Rc::clone(&proxy), Route::Read, readers));
    tracing::info!(port = proxy.flags.listen_port, "listening for clients");

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = sidecar::wait_for_other_cluster(&proxy.flags) => {
            anyhow::bail!("the cluster was made anew; this side-car serves it after its restart");
        }
        () = proxy.agents.wait_for_older_record() => {
            anyhow::bail!("the cluster goes on from an older record, so commits may be lost; this proxy serves it after its restart");
        }
    }
    tracing::info!(sessions = proxy.limits.sessions(), "terminating");
    if timeout(proxy.flags.drain_timeout, drain(&proxy)).await.is_err() {
        tracing::warn!(
            sessions = proxy.limits.sessions(),
            "the drain timeout has passed; ending all sessions"
        );
    }
    Ok(())
}

async fn accept_clients(proxy: Rc<Proxy>, route: Route, listener: TcpListener) {
    loop {
        let (socket, from) = listener::accept(&listener).await;
        spawn_local(client::serve(Rc::clone(&proxy), route, socket, from.ip().to_canonical()));
    }
}

async fn announce_runs(proxy: Rc<Proxy>) {
    let mut news = proxy.agents.watch_news();
    while news.changed().await.is_ok() {
        proxy.sessions.wake_all();
    }
}

async fn follow_definitions(proxy: Rc<Proxy>) {
    loop {
        for database in proxy.agents.definitions.take_all().await {
            proxy.sessions.outdate(&database);
        }
    }
}

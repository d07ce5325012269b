//! Runs the thread that listens for proxies, and authenticates their connections.
//!
//! As on the peer channel, unauthenticated connections have a limit of their own and never evict a proxy's.
//! The same holds for side-cars.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::Context as _;
use api::health::Reason;
use listener::{ConnectionLimit, ConnectionSlot};
use rustls::server::NoServerSessionStorage;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::heard::{HeardProxies, ProxyKind};
use super::queries::Queries;
use super::vanished::{self, Backends};
use super::{Proxies, connection, hba_file};
use crate::clock;
use crate::configuration::cluster_config::{ClusterConfig, ClusterConfigWatch};
use crate::member::findings::SharedFindings;

const MAX_UNAUTHENTICATED: usize = 64;
const MAX_AUTHENTICATED: usize = 128;
const MAX_SIDECARS: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct ProxyPort {
    pub(super) address: SocketAddr,
    pub(super) proxies: Proxies,
    pub(super) cluster_config: ClusterConfigWatch,
    pub(super) findings: SharedFindings,
}

#[derive(Clone)]
struct PortTls {
    acceptor: TlsAcceptor,
    /// Connections end when this changes, because their certificate may no longer be trusted.
    authorities: pki::Fingerprint,
}

/// The limits for connections that have shown a certificate.
struct KnownLimits {
    of_service: ConnectionLimit,
    of_sidecars: ConnectionLimit,
    /// One more side-car is refused. If it evicted another, that would reconnect and evict the next.
    room_for_sidecars: Semaphore,
    first_refusal: Once,
}

fn has_proxy(config: &ClusterConfig) -> bool {
    config.settings.as_ref().is_some_and(|settings| settings.proxy.is_some())
}

impl ProxyPort {
    pub(super) async fn follow_settings(self) {
        let mut config = self.cluster_config.subscribe();
        while config.wait_for(has_proxy).await.is_ok() {
            let ended = self.clone().run_thread().await;
            self.proxies.heard.send_replace(HeardProxies::default());
            if let Err(error) = ended {
                self.findings.set(Reason::ProxyPortUnavailable, Some(format!("{error:#}")));
                sleep(RETRY_INTERVAL).await;
            }
            if !has_proxy(&config.borrow()) {
                self.findings.set(Reason::ProxyPortUnavailable, None);
            }
        }
    }

    /// Returns `Ok` when the proxy has been turned off, and the port and all its connections are closed.
    async fn run_thread(self) -> anyhow::Result<()> {
        let (sender, ended) = oneshot::channel();
        let run = move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build()?;
            runtime.block_on(async {
                let mut config = self.cluster_config.subscribe();
                tokio::select! {
                    Err(error) = self.listen() => Err(error),
                    _ = config.wait_for(|config| !has_proxy(config)) => Ok(()),
                }
            })
        };
        let thread = std::thread::Builder::new().name("proxies".to_owned());
        thread.spawn(move || drop(sender.send(run()))).context("cannot start a thread")?;
        ended.await?
    }

    async fn listen(&self) -> anyhow::Result<Infallible> {
        let port = self.address.port();
        let listener = listener::bind(self.address).with_context(|| {
            format!(
                "cannot listen on port {port}; if a sidecar container uses that port, give it another one"
            )
        })?;
        self.findings.set(Reason::ProxyPortUnavailable, None);
        let tls = watch::Sender::new(None);
        let accept = async {
            let _ = tls.subscribe().wait_for(Option::is_some).await;
            self.proxies.heard.send_modify(|heard| heard.listening_since = Some(clock::now()));
            tracing::info!(port, "listening for proxies");
            let queries = Arc::new(Queries::new(self.proxies.clone(), self.cluster_config.clone()));
            tokio::spawn(Arc::clone(&queries).close_idle_sessions());
            tokio::spawn(hba_file::announce_changes(self.proxies.clone()));
            let strangers = ConnectionLimit::new(MAX_UNAUTHENTICATED);
            let known = Arc::new(KnownLimits {
                of_service: ConnectionLimit::new(MAX_AUTHENTICATED),
                of_sidecars: ConnectionLimit::new(MAX_SIDECARS),
                room_for_sidecars: Semaphore::new(MAX_SIDECARS),
                first_refusal: Once::new(),
            });
            let mut number = 0;
            loop {
                let (stream, from) = listener::accept(&listener).await;
                number += 1;
                let (slot, known, tls) = (strangers.take_slot(), Arc::clone(&known), tls.subscribe());
                let (proxies, queries) = (self.proxies.clone(), Arc::clone(&queries));
                tokio::spawn(async move {
                    let mut backends = Backends::default();
                    tokio::select! {
                        biased;
                        Err(error) = serve(number, stream, (&slot, &known), tls, &proxies, &queries, &mut backends) => {
                            tracing::debug!(%from, error = format!("{error:#}"), "a proxy's connection ended");
                        }
                        () = slot.evicted() => tracing::debug!(%from, "evicted the oldest connection"),
                    }
                    proxies.heard.send_modify(|heard| heard.disconnect(number));
                    drop(slot);
                    vanished::end_backends(&proxies, backends, from.ip()).await;
                });
            }
        };
        tokio::select! {
            ended = accept => ended,
            ended = self.follow_certificate(&tls) => ended,
        }
    }

    async fn follow_certificate(&self, tls: &watch::Sender<Option<PortTls>>) -> anyhow::Result<Infallible> {
        let mut config = self.cluster_config.subscribe();
        loop {
            match self.load_certificate().await {
                Ok(loaded) => drop(tls.send_replace(Some(loaded))),
                // A new pod gets its certificate in a moment, which is a change of the configuration.
                Err(error) => tracing::info!(error = format!("{error:#}"), "no certificate for proxies yet"),
            }
            config.changed().await?;
        }
    }

    async fn load_certificate(&self) -> anyhow::Result<PortTls> {
        let identity = self.cluster_config.peer_certificate().await?;
        let bundle = pki::Bundle::from_pem(&identity.authority)?;
        let mut config = pki::proxy_server_config(&bundle, &identity.certificate, &identity.key)?;
        // A resumed session would skip the verification of the proxy's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(PortTls { acceptor: TlsAcceptor::from(Arc::new(config)), authorities: bundle.fingerprint() })
    }
}

async fn serve(
    number: u64,
    stream: TcpStream,
    (slot, known): (&ConnectionSlot, &KnownLimits),
    tls: watch::Receiver<Option<PortTls>>,
    proxies: &Proxies,
    queries: &Arc<Queries>,
    backends: &mut Backends,
) -> anyhow::Result<Infallible> {
    stream.set_nodelay(true)?;
    let from = stream.peer_addr()?.ip();
    let PortTls { acceptor, authorities } = tls.borrow().clone().context("no certificate")?;
    let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).context("no certificate")?;
    let (kind, limit, _room) = if pki::is_sidecar(shown) {
        let room = known.room_for_sidecars.try_acquire().inspect_err(|_| {
            known.first_refusal.call_once(|| {
                tracing::warn!(
                    "refusing side-cars beyond {MAX_SIDECARS}; connect further pods to the proxy's Service"
                );
            });
        })?;
        (ProxyKind::Sidecar, &known.of_sidecars, Some(room))
    } else {
        (ProxyKind::Service, &known.of_service, None)
    };
    slot.move_to(limit);
    let are_authorities_replaced = || tls.borrow().as_ref().is_some_and(|tls| tls.authorities != authorities);
    connection::serve((number, kind, from), stream, proxies, queries, backends, are_authorities_replaced)
        .await?;
    // The proxy is alive, and its new certificate can take minutes to arrive.
    backends.pids.clear();
    anyhow::bail!("the cluster's authorities have changed")
}

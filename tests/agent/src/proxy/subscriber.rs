//! Stands in for a proxy on one agent's port, so that a test decides what the agent hears.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use api::names::ports;
use jiff::Timestamp;
use pki::{Bundle, Leaf};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use wire::proxy::{FromAgent, FromProxy, Leader, ProxyState, Reply, Request, RoleEvent, STATE_INTERVAL};

use super::fixture::{ProxiedCluster, member_host};
use crate::objects::CLUSTER;
use crate::test_cluster::WAIT_TIMEOUT;

pub(super) struct Subscriber {
    /// What the agent hears. While it is `None`, the connection is silent, as if its node were dead.
    pub(super) state: watch::Sender<Option<ProxyState>>,
    requests: mpsc::UnboundedSender<FromProxy>,
    events: mpsc::UnboundedReceiver<RoleEvent>,
    replies: mpsc::UnboundedReceiver<(u64, Reply)>,
    pub(super) last_id: u64,
    _tasks: JoinSet<Result<()>>,
}

impl Subscriber {
    /// Connects as the proxy with the address `10.0.0.<number>`, as soon as the member listens.
    pub(super) async fn connect(cluster: &ProxiedCluster, member: &str, number: u8) -> Result<Self> {
        let start = std::time::Instant::now();
        loop {
            match Self::try_connect(cluster, member, number, &Leaf::proxy(CLUSTER)).await {
                Err(_) if start.elapsed() < WAIT_TIMEOUT => tokio::time::sleep(STATE_INTERVAL / 4).await,
                outcome => return outcome,
            }
        }
    }

    pub(super) async fn try_connect(
        cluster: &ProxiedCluster,
        member: &str,
        number: u8,
        leaf: &Leaf,
    ) -> Result<Self> {
        let issued = cluster.authority.issue(leaf, Timestamp::now())?;
        let bundle = Bundle::from_pem(cluster.authority.certificate_pem())?;
        let tls = pki::proxy_client_config(&bundle, issued.certificate_pem(), issued.key_pem())?;
        let stream = TcpStream::connect((cluster.member(member).address, ports::PROXY_EVENTS)).await?;
        stream.set_nodelay(true)?;
        let stream = TlsConnector::from(Arc::new(tls)).connect(member_host().try_into()?, stream).await?;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let (state, mut states) = watch::channel(Some(ProxyState {
            pod: format!("proxy-{number}"),
            pod_uid: format!("uid-of-proxy-{number}"),
            node: "node".to_owned(),
            address: (Ipv4Addr::new(10, 0, 0, number), ports::POSTGRES).into(),
            pod_ips: Vec::new(),
            serving: true,
            quiet_for: None,
            revision: wire::proxy::REVISION,
        }));
        let (requests, mut outgoing) = mpsc::unbounded_channel();
        let ((to_events, events), (to_replies, replies)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            // An agent must skip what only a newer version understands.
            writer.write_all(&wire::frame::encode(&"from a later version")?).await?;
            let mut ticks = tokio::time::interval(STATE_INTERVAL);
            loop {
                let request = tokio::select! {
                    _ = ticks.tick() => None,
                    _ = states.changed() => None,
                    request = outgoing.recv() => Some(request.context("dropped")?),
                };
                let message = request.or_else(|| states.borrow().clone().map(FromProxy::State));
                if let Some(message) = message {
                    writer.write_all(&wire::frame::encode(&message)?).await?;
                    writer.flush().await?;
                }
            }
        });
        tasks.spawn(async move {
            let mut buffer = Vec::new();
            loop {
                match serde_json::from_slice(wire::frame::read(&mut reader, &mut buffer).await?)? {
                    FromAgent::Event(event) => to_events.send(event)?,
                    FromAgent::Reply { id, reply } => to_replies.send((id, reply))?,
                    FromAgent::Defined { .. } | FromAgent::LimitReached(_) => {}
                }
            }
        });
        Ok(Self { state, requests, events, replies, last_id: 0, _tasks: tasks })
    }

    pub(super) fn change_state(&self, change: impl FnOnce(&mut ProxyState)) {
        self.state.send_modify(|state| change(state.as_mut().unwrap()));
    }

    /// `None` once the agent has closed the connection.
    pub(super) async fn next_event(&mut self) -> Option<RoleEvent> {
        self.events.recv().await
    }

    /// Skips events until one comes from a leader in the wanted state.
    pub(super) async fn leader(&mut self, is_wanted: impl Fn(&Leader) -> bool) -> Result<Leader> {
        let wanted = async {
            loop {
                let event = self.next_event().await.context("the agent has closed the connection")?;
                if let Some(leader) = event.leader.filter(&is_wanted) {
                    return Ok(leader);
                }
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, wanted).await.context("no such event")?
    }

    pub(super) fn send(&mut self, request: Request) -> Result<()> {
        self.last_id += 1;
        Ok(self.requests.send(FromProxy::Request { id: self.last_id, request })?)
    }

    pub(super) async fn next_reply(&mut self) -> Result<(u64, Reply)> {
        self.replies.recv().await.context("the agent has closed the connection")
    }

    pub(super) async fn ask(&mut self, request: Request) -> Result<Reply> {
        self.send(request)?;
        Ok(self.next_reply().await?.1)
    }
}

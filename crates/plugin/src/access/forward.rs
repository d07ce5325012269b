//! `forward`: a local port that leads to whichever member is the leader, or to a standby.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use api::names::ports;
use k8s_openapi::api::core::v1::Pod;
use kubernetes::CheckedApi;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::target::{self, Destination, Target};
use crate::connection::{Cluster, Connection, Deleted};
use crate::outcome::Outcome;
use crate::rights::CallError;
use crate::{agent, cli, terminal};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new connection waits for a member, which is enough for an ordinary failover.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn listen(connection: &Connection, arguments: &cli::Forward) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.cluster).await?;
    let forwarder =
        Box::pin(Forwarder::bind(cluster, arguments.port, Destination::new(arguments.read, None))).await?;
    terminal::print(&format!("{} leads to {}", forwarder.listener.local_addr()?, forwarder.first.pod))?;
    Err(Box::pin(forwarder.serve()).await)
}

pub(super) struct Forwarder {
    pub(super) listener: TcpListener,
    cluster: Cluster,
    destination: Destination,
    first: Target,
}

impl Forwarder {
    pub(super) async fn bind(cluster: Cluster, port: u16, destination: Destination) -> Result<Self> {
        let first = target::find(&cluster, &destination, None).await?;
        // A missing right is reported now. The agent's port keeps the trial out of PostgreSQL's log.
        agent::connect(&cluster.api(), &first.pod, ports::HTTP).await?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener =
            listener.with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
        Ok(Self { listener, cluster, destination, first })
    }

    /// Returns only if it cannot go on.
    pub(super) async fn serve(self) -> anyhow::Error {
        let (sender, receiver) = watch::channel(Some(self.first));
        let accept = async {
            loop {
                let client = match self.listener.accept().await {
                    Ok((client, _)) => client,
                    Err(error) => return anyhow::Error::new(error).context("cannot accept a connection"),
                };
                let (pods, targets) = (self.cluster.api(), receiver.clone());
                tokio::spawn(async move {
                    if let Err(error) = relay(client, &pods, targets).await {
                        terminal::note(&format!("a connection has failed: {error:#}"));
                    }
                });
            }
        };
        tokio::select! {
            error = accept => error,
            error = follow_target(&self.cluster, &self.destination, &sender) => error,
        }
    }
}

async fn follow_target(
    cluster: &Cluster,
    destination: &Destination,
    sender: &watch::Sender<Option<Target>>,
) -> anyhow::Error {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let current = sender.borrow().clone();
        let (next, news) = match target::find(cluster, destination, current.as_ref()).await {
            Ok(next) => (Some(next.clone()), format!("new connections lead to {}", next.pod)),
            Err(error) if error.is::<Deleted>() => return error,
            Err(error) => match error.downcast_ref::<CallError>() {
                Some(call) if call.is_definite() => return error,
                // The API server's silence says nothing about the member, so its sessions go on.
                Some(_) => continue,
                None => (None, format!("{error:#}")),
            },
        };
        if next != current {
            terminal::note(&news);
            sender.send_replace(next);
        }
    }
}

async fn relay(
    mut client: TcpStream,
    pods: &CheckedApi<Pod>,
    mut targets: watch::Receiver<Option<Target>>,
) -> Result<()> {
    client.set_nodelay(true)?;
    let deadline = tokio::time::Instant::now() + HOLD_TIMEOUT;
    let (target, mut server) = loop {
        let chosen = targets.borrow().clone();
        let opened = match &chosen {
            Some(target) => tokio::select! {
                opened = agent::connect(pods, &target.pod, ports::POSTGRES) => opened.map(|it| (target.clone(), it)),
                _ = targets.wait_for(|now| *now != chosen) => Err(anyhow::anyhow!("{} is gone", target.pod)),
            },
            None => Err(anyhow::anyhow!("no member serves")),
        };
        match opened {
            Ok(opened) => break opened,
            Err(error) if tokio::time::Instant::now() > deadline => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL / 2).await,
        }
    };
    // A member on a lost node never closes its connections, so they end when another one has taken over.
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
        _ = targets.wait_for(|now| now.as_ref().is_some_and(|now| *now != target)) => {}
    }
    Ok(())
}

//! Tests that the proxy serves no client from a server that is not what the leader announced.
//!
//! A relay in front of the real agent claims a higher epoch, and alters what the agent says.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::names::ports;
use jiff::Timestamp;
use pki::{Bundle, Leaf};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_postgres::Config;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use wire::proxy::{FromAgent, Reply};

use super::probes::{metric, wait_for_metric};
use crate::objects::CLUSTER;
use crate::proxy::clients::{SqlClient, sqlstate};
use crate::proxy::fixture::{PASSWORD, ProxiedCluster, eventually, member_host};
use crate::proxy::raw_client::{RawClient, Security, V3_0};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The higher epoch is all that the relay claims.
    None,
    StartTime,
    HostName,
    ServerKey,
    /// The event also has a wrong start time, which would stop all logins if the proxy believed it.
    OtherCluster,
    /// Only the first connection falls silent.
    Silence,
    /// The first connection ends instead of a challenge, so the login has to ask again.
    LostChallenge,
    /// The connection ends when the client has sent its proof.
    LostKeys,
}

pub(in crate::proxy) async fn only_the_announced_primary_is_used(cluster: &ProxiedCluster) -> Result<()> {
    let hba =
        ["host all admin 127.0.0.2/32 scram-sha-256", "host all admin all password", "host all all all md5"];
    cluster.change_settings(&json!({"postgres": {"hba": hba}}));
    cluster.start_leader().await?;
    let tests = (1..).zip([
        (Fault::StartTime, "57P03", "not the one that its agent announced"),
        (Fault::HostName, "57P03", "certificate"),
        (Fault::ServerKey, "28000", "did not prove"),
        (Fault::OtherCluster, "00000", ""),
        (Fault::Silence, "00000", ""),
        (Fault::LostChallenge, "00000", ""),
        (Fault::LostKeys, "57P03", "during authentication"),
    ]);
    let tests = tests.map(|(number, (fault, code, text))| async move {
        log_in_despite(cluster, number, fault, code, text).await.with_context(|| format!("{fault:?}"))
    });
    futures::future::try_join_all(tests).await?;

    // The client's own line is fine, but the server asks the proxy for the password itself.
    let (proxy, mut config) = (cluster.start_proxy(0, &[]).await?, Config::new());
    config.user("admin").password(PASSWORD).dbname("app");
    let outcome = SqlClient::connect_from([127, 0, 0, 2].into(), proxy.address, &config).await;
    ensure!(sqlstate(outcome)? == "28000");
    ensure!(metric(&proxy, "logins_total{result=\"refused_by_server\"}").await? == 1);
    Ok(())
}

/// Without the relay, the proxy hears what it would after a restore of an older record.
pub(in crate::proxy) async fn a_proxy_exits_when_the_epoch_has_gone_back(
    cluster: &ProxiedCluster,
) -> Result<()> {
    const LONGER_THAN_ITS_PATIENCE: Duration = Duration::from_secs(12);
    cluster.start_leader().await?;
    let (members, relay) = start_relay(cluster, Fault::None, watch::Sender::new(0)).await?;
    let proxy = cluster.start_proxy(0, &[&members]).await?;
    wait_for_metric(&proxy, "members_heard", 2).await?;
    tokio::time::sleep(LONGER_THAN_ITS_PATIENCE).await;
    cluster.client().await.context("while the highest epoch's leader is heard")?;
    drop(relay);
    eventually("the proxy's exit", async || Ok(proxy.process.lock().unwrap().try_wait()?.is_some())).await?;
    ensure!(proxy.log().contains("older record"));
    Ok(())
}

async fn log_in_despite(
    cluster: &ProxiedCluster,
    number: u8,
    fault: Fault,
    code: &str,
    text: &str,
) -> Result<()> {
    let connections = watch::Sender::new(0);
    let (members, _relay) = start_relay(cluster, fault, connections.clone()).await?;
    let proxy = cluster.start_proxy(number, &[&members, "--hold-timeout-ms=2000"]).await?;
    eventually("the relay's events", async || {
        Ok(match fault {
            Fault::OtherCluster => *connections.borrow() > 1 && proxy.log().contains("another cluster"),
            Fault::Silence => *connections.borrow() > 1 && proxy.log().contains("silent"),
            _ => metric(&proxy, "members_heard").await? == 2,
        })
    })
    .await?;
    // On a loaded machine, the short hold timeout can end a login before it gets as far as the fault.
    eventually("the expected answer", async || {
        let mut client = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
        let answers = client.log_in(V3_0, &[]).await?;
        let is_expected = answers.sqlstate() == code && answers.error_text().contains(text);
        ensure!(is_expected || answers.error_text().contains("holdTimeout"), "{answers:?}");
        Ok(is_expected)
    })
    .await?;
    let logins = metric(&proxy, "logins_total{result=\"no_primary\"}").await?;
    let failures = metric(&proxy, "server_login_failures_total").await?;
    ensure!(failures <= 15 * logins.max(1), "{failures} attempts for {logins} logins within their 2 s");
    Ok(())
}

/// Returns the flag that leads a proxy to the relay, and the relay's task, which ends when it is dropped.
async fn start_relay(
    cluster: &ProxiedCluster,
    fault: Fault,
    connections: watch::Sender<usize>,
) -> Result<(String, JoinSet<Result<()>>)> {
    let agent = SocketAddr::from((cluster.member("pg-0").address, ports::PROXY_EVENTS));
    let listener = TcpListener::bind((agent.ip(), 0)).await?;
    let members = format!("--members={}", listener.local_addr()?);
    let bundle = Bundle::from_pem(cluster.authority.certificate_pem())?;
    let peer = cluster.authority.issue(&Leaf::peer(CLUSTER, vec![member_host()]), Timestamp::now())?;
    let own = cluster.authority.issue(&Leaf::proxy(CLUSTER), Timestamp::now())?;
    let tls = (
        Arc::new(pki::proxy_server_config(&bundle, peer.certificate_pem(), peer.key_pem())?).into(),
        Arc::new(pki::proxy_client_config(&bundle, own.certificate_pem(), own.key_pem())?).into(),
    );
    let mut tasks = JoinSet::new();
    tasks.spawn(relay(listener, agent, tls, fault, connections));
    Ok((members, tasks))
}

async fn relay(
    listener: TcpListener,
    agent: SocketAddr,
    (acceptor, connector): (TlsAcceptor, TlsConnector),
    fault: Fault,
    connections: watch::Sender<usize>,
) -> Result<()> {
    loop {
        let (socket, _) = listener.accept().await?;
        connections.send_modify(|count| *count += 1);
        let is_first = *connections.borrow() == 1;
        let is_silent = fault == Fault::Silence && is_first;
        let serve = async {
            let (mut from_proxy, mut to_proxy) = tokio::io::split(acceptor.accept(socket).await?);
            let agent =
                connector.connect(member_host().try_into()?, TcpStream::connect(agent).await?).await?;
            let (mut from_agent, mut to_agent) = tokio::io::split(agent);
            let alter = async {
                let (mut buffer, mut has_sent) = (Vec::new(), false);
                loop {
                    let message =
                        serde_json::from_slice(wire::frame::read(&mut from_agent, &mut buffer).await?)?;
                    match (&message, fault, is_first) {
                        (
                            FromAgent::Reply { reply: Reply::Challenge { .. }, .. },
                            Fault::LostChallenge,
                            true,
                        )
                        | (FromAgent::Reply { reply: Reply::Admitted { .. }, .. }, Fault::LostKeys, _) => {
                            return Ok(());
                        }
                        _ => {}
                    }
                    if !(std::mem::replace(&mut has_sent, true) && is_silent) {
                        to_proxy.write_all(&wire::frame::encode(&altered(message, fault))?).await?;
                        to_proxy.flush().await?;
                    }
                }
            };
            tokio::select! {
                ended = alter => ended,
                _ = tokio::io::copy(&mut from_proxy, &mut to_agent) => anyhow::Ok(()),
            }
        };
        let _ = serve.await;
    }
}

fn altered(mut message: FromAgent, fault: Fault) -> FromAgent {
    match &mut message {
        FromAgent::Event(event) => {
            "relay".clone_into(&mut event.member);
            if fault == Fault::OtherCluster {
                "another".clone_into(&mut event.cluster_uid);
            }
            let Some(leader) = &mut event.leader else { return message };
            leader.epoch.0 += 100;
            match (fault, &mut leader.run) {
                (Fault::StartTime | Fault::OtherCluster, Some(run)) => run.started += 1,
                (Fault::HostName, _) => "elsewhere".clone_into(&mut leader.host),
                _ => {}
            }
        }
        FromAgent::Reply { reply: Reply::Admitted { server_key, .. }, .. } if fault == Fault::ServerKey => {
            server_key.0[0] ^= 1;
        }
        FromAgent::Reply { .. } | FromAgent::Defined { .. } | FromAgent::LimitReached(_) => {}
    }
    message
}

//! Tests logins through a real proxy and agent. `crates/postgres/tests/servers/proxied_login.rs` has the
//! comparison with PostgreSQL for every kind of line and role.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use api::names;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use pki::Authority;
use serde_json::json;
use tokio_postgres::Config;
use wire::proxy::{Phase, Reply, Request, STATE_INTERVAL};

use super::clients::{SqlClient, sqlstate};
use super::fixture::{PASSWORD, ProxiedCluster, eventually};
use super::raw_client::{RawClient, Security, V3_0, startup};
use super::subscriber::Subscriber;
use crate::objects::CLUSTER;
use crate::test_cluster::WAIT_TIMEOUT;

pub(super) async fn the_clients_address_is_judged(cluster: &ProxiedCluster) -> Result<()> {
    let hba = [
        "host all app 127.0.0.2/32 reject",
        "hostssl all app 127.0.0.3/32 md5",
        "host all all 127.0.0.0/31 md5",
    ];
    cluster.change_settings(&json!({"postgres": {"hba": hba}}));
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &[]).await?;
    for (host, user, password, database, expected) in [
        (1, "app", PASSWORD, "app", "00000"),
        (2, "app", PASSWORD, "app", "28000"),
        (3, "app", PASSWORD, "app", "28000"),
        (1, "app", "wrong", "app", "28P01"),
        (1, "nobody", PASSWORD, "app", "28P01"),
        (1, "app", PASSWORD, "missing", "3D000"),
        (1, "app", PASSWORD, "template0", "55000"),
    ] {
        let from = Ipv4Addr::new(127, 0, 0, host);
        let mut config = Config::new();
        config.user(user).password(password).dbname(database);
        for to in [cluster.direct()?, proxy.address] {
            let got = sqlstate(SqlClient::connect_from(from, to, &config).await)?;
            ensure!(got == expected, "{user} in {database} from {from} to {to}: {got} instead of {expected}");
        }
    }
    // A login survives the loss of the session in which the agent looks roles up.
    let end_sessions =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'matriarch'";
    cluster.admin().await?.batch_execute(end_sessions).await?;
    ensure!(cluster.client().await?.text("SELECT current_user").await? == "app");
    Ok(())
}

pub(super) async fn a_sidecar_serves_only_its_pod(cluster: &ProxiedCluster) -> Result<()> {
    // The side-car's own connections come from 127.0.0.1, and only TLS is admitted.
    cluster.change_settings(&json!({"postgres": {"hba": ["host all app 127.0.0.2/32 reject"]}}));
    cluster.start_leader().await?;
    let uid_file = cluster.root().join("sidecar").join(api::names::CLUSTER_UID_KEY);
    std::fs::write(&uid_file, crate::objects::CLUSTER_UID)?;
    let sidecar = cluster.start_proxy(1, &["--sidecar"]).await?;
    cluster.start_proxy(0, &[]).await?;
    let mut config = Config::new();
    config.user("app").password(PASSWORD).dbname("app");
    let from = Ipv4Addr::new(127, 0, 0, 2);
    ensure!(sqlstate(SqlClient::connect_from(from, cluster.proxy(0).address, &config).await)? == "28000");
    SqlClient::connect_from(from, sidecar.address, &config).await?;
    let mut psql = cluster.psql(sidecar.address, "sslmode=prefer")?;
    ensure!(psql.line("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").await? == "t");

    for (name, port) in [("pg-pgproxy-ipv4", 5432), ("pg-pgproxy-read-ipv4", 5433)] {
        let slice = || cluster.api.get("endpointslices", name).unwrap_or_default();
        eventually(name, async || Ok(slice().to_string().contains("proxy-0"))).await?;
        ensure!(slice()["endpoints"][1].is_null() && slice()["ports"][0]["port"] == port, "{}", slice());
    }
    let current = api::AgentRevision::CURRENT;
    let revisions = json!({"oldest": current, "oldestSidecar": current, "outdatedSidecars": []});
    eventually("the proxies' revisions", async || Ok(cluster.status()["proxies"] == revisions)).await?;
    std::fs::write(&uid_file, "another")?;
    eventually("the side-car's end", async || Ok(sidecar.process.lock().unwrap().try_wait()?.is_some())).await
}

/// The agent ends its proxies' connections when the authorities change, and only that connection knows the challenge.
pub(super) async fn a_login_outlives_a_change_of_authorities(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &[]).await?;
    let mut idle = Subscriber::connect(cluster, "pg-0", 1).await?;
    let mut stalling = Subscriber::connect(cluster, "pg-0", 2).await?;
    stalling.leader(|leader| leader.phase == Phase::Open).await?;
    ensure!(matches!(stalling.ask(begin_login("app")).await?, Reply::Challenge { .. }));

    let mut client = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
    client.send(&startup(V3_0, &[])).await?;
    let change_authorities = async || {
        trust_another_authority(cluster)?;
        wait_until_closed(&mut idle).await?;
        // Each connection has its own ticks, so the real proxy's would have ended only by now.
        tokio::time::sleep(2 * STATE_INTERVAL).await;
        Ok(())
    };
    let greeting = client.authenticate_with_pause(change_authorities).await?;
    ensure!(greeting.body(b'Z').is_some(), "the login has failed: {greeting:?}");
    client.run("SELECT").await?;

    // A proxy that may no longer be trusted gets no new challenge, and cannot stay by leaving a login unfinished.
    let reply = stalling.ask(begin_login("app")).await;
    ensure!(!matches!(reply, Ok(Reply::Challenge { .. })), "{reply:?}");
    wait_until_closed(&mut stalling).await?;
    ensure!(cluster.client().await?.text("SELECT current_user").await? == "app");
    Ok(())
}

/// Takes the first step of a rotation, in which members trust both authorities.
fn trust_another_authority(cluster: &ProxiedCluster) -> Result<()> {
    let next = Authority::create("next", Timestamp::now())?;
    let bundle = [cluster.authority.certificate_pem(), next.certificate_pem()].concat();
    let mut secret = cluster.api.get("secrets", &names::peer_secret(CLUSTER)).context("no peer Secret")?;
    secret["data"]["ca.crt"] = json!(ByteString(bundle.into_bytes()));
    cluster.api.put("secrets", secret);
    Ok(())
}

async fn wait_until_closed(proxy: &mut Subscriber) -> Result<()> {
    let closed = async { while proxy.next_event().await.is_some() {} };
    tokio::time::timeout(WAIT_TIMEOUT, closed).await.context("the agent keeps the proxy's connection")
}

fn begin_login(user: &str) -> Request {
    Request::BeginLogin {
        user: user.to_owned(),
        database: "app".to_owned(),
        client: Ipv4Addr::LOCALHOST.into(),
        tls: true,
        client_first_bare: "n=,r=abc".to_owned(),
    }
}

/// Clients that never finish their login cost the agent a bounded amount of memory, and delay no event.
pub(super) async fn pending_logins_are_bounded(cluster: &ProxiedCluster) -> Result<()> {
    const AT_ONCE: usize = 2000;
    const MORE_THAN_THE_LIMIT: usize = 1025;
    cluster.start_leader().await?;
    let mut proxy = Subscriber::connect(cluster, "pg-0", 1).await?;
    let run = proxy.leader(|leader| leader.phase == Phase::Open).await?.run.context("no run")?;
    let (mut challenged, mut deferred) = (Vec::new(), 0);
    while challenged.len() < MORE_THAN_THE_LIMIT {
        (0..AT_ONCE).try_for_each(|_| proxy.send(begin_login("app")))?;
        proxy.send(Request::ConfirmRun(run))?;
        for _ in 0..=AT_ONCE {
            match proxy.next_reply().await? {
                (id, Reply::Challenge { .. }) => challenged.push(id),
                (id, Reply::Unavailable) if id != proxy.last_id => deferred += 1,
                (id, Reply::Confirmed) if id == proxy.last_id => {}
                other => anyhow::bail!("{other:?}"),
            }
        }
    }
    ensure!(deferred > 0, "the agent queued {AT_ONCE} requests");
    let finish = |login| Request::FinishLogin { login, client_final: "c=biws,r=abc,p=AAAA".to_owned() };
    let (oldest, newest) = (challenged[0], challenged[challenged.len() - 1]);
    for (request, expected) in [
        (finish(oldest), "53300"),
        (finish(newest), "28P01"),
        (finish(newest), "53300"),
        (begin_login("a\0b"), "28000"),
        (begin_login(&"a".repeat(64)), "08P01"),
    ] {
        let reply = proxy.ask(request).await?;
        ensure!(matches!(&reply, Reply::Refused { sqlstate, .. } if sqlstate == expected), "{reply:?}");
    }
    ensure!(matches!(proxy.ask(begin_login("app")).await?, Reply::Challenge { .. }));
    let admin = cluster.admin().await?;
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'WITH RECURSIVE account%'";
    eventually("the end of the idle session", async || Ok(admin.text(sessions).await? == "0")).await
}

//! What the tests of pools ask of servers and of the API server.

use std::time::{Duration, Instant};

use api::names::ports;
use postgres::Session;
use serde_json::Value;
use tokio_postgres::{Client, Config, NoTls};

use crate::member::LocalMember;
use crate::objects::READ_SLICE;
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Logs in as the application.
pub(crate) async fn connect(member: &LocalMember) -> anyhow::Result<Client> {
    let mut config = Config::new();
    config.host(member.address.to_string()).port(ports::POSTGRES).user("app").dbname("app");
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(async move { drop(connection.await) });
    Ok(client)
}

/// Asks as the superuser, in the application's database. `query` returns one boolean.
pub(crate) async fn holds(member: &LocalMember, query: &'static str) -> anyhow::Result<bool> {
    let session = Session::open_database(&member.layout, "app", WAIT_TIMEOUT).await?;
    Ok(session.value::<Option<bool>>("check", query, &[]).await? == Some(true))
}

pub(crate) async fn wait_until_holds(member: &LocalMember, query: &'static str) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        match holds(member, query).await {
            Ok(true) => return Ok(()),
            seen => anyhow::ensure!(start.elapsed() < WAIT_TIMEOUT, "on {}: {query}: {seen:?}", member.name),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for a field of the member's entry in `status.members`.
pub(super) async fn wait_for_status(
    cluster: &TestCluster,
    member: &str,
    field: &str,
    value: impl Into<Value>,
) -> anyhow::Result<()> {
    let value = value.into();
    until(&format!("{field} of {member} is {value}"), || {
        let status = cluster.status();
        let mut members = status["members"].as_array().into_iter().flatten();
        let found = members.any(|it| it["name"] == member && it[field] == value);
        if found { Ok(()) } else { Err(status.to_string()) }
    })
    .await
}

pub(crate) async fn wait_for_label(
    cluster: &TestCluster,
    member: &str,
    role: Option<&str>,
) -> anyhow::Result<()> {
    until(&format!("the label of {member}"), || {
        let labels = &cluster.api.get("pods", member).unwrap_or_default()["metadata"]["labels"];
        if labels["role"].as_str() == role { Ok(()) } else { Err(labels.to_string()) }
    })
    .await
}

/// The pods that `pgread` routes to.
pub(super) fn readers(cluster: &TestCluster) -> Vec<String> {
    let slice = cluster.api.get("endpointslices", READ_SLICE).unwrap_or_default();
    let endpoints = slice["endpoints"].as_array().into_iter().flatten();
    endpoints.map(|it| it["targetRef"]["name"].as_str().unwrap().to_owned()).collect()
}

/// Waits until the primary has acknowledged more rows.
pub(crate) async fn wait_for_writes(cluster: &TestCluster) -> anyhow::Result<()> {
    let wanted = cluster.writer.acknowledged() + 3;
    until("acknowledged rows", || match cluster.writer.acknowledged() {
        rows if rows >= wanted => Ok(()),
        rows => Err(format!("{rows} of {wanted}")),
    })
    .await
}

/// Waits until the member has every row that was acknowledged, among them some new ones.
pub(crate) async fn wait_until_current(cluster: &TestCluster, member: &LocalMember) -> anyhow::Result<()> {
    wait_for_writes(cluster).await?;
    cluster.writer.verify_rows(&member.layout, Some(WAIT_TIMEOUT)).await
}

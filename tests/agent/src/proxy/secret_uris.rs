//! Lets libpq judge the URIs that the operator writes into a new Secret.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use api::names::ports;
use k8s_openapi::api::core::v1::Secret;
use operator::build::secrets::{ClusterAddress, Login, bytes, text};
use serde_json::json;

use super::fixture::{PASSWORD, ProxiedCluster, eventually};

fn new_secret() -> Result<Secret> {
    let keys = ["host", "read-host", "proxy-host", "proxy-read-host", "ca.crt"];
    let app = Secret { data: Some(bytes(keys.map(|key| (key, key.to_owned())))), ..Secret::default() };
    let spec = serde_json::from_value(json!({"storage": {"size": "1Gi"}}))?;
    let address = ClusterAddress::from_app_secret(&app, &spec).context("no address")?;
    let mut secret = Secret::default();
    Login { user: "app", password: PASSWORD, database: "app" }.add_to(&mut secret, &address, None);
    Ok(secret)
}

pub(super) async fn libpq_authenticates_the_server(cluster: &ProxiedCluster) -> Result<()> {
    let secret = new_secret()?;
    let is_standby = async |key: &str, address: SocketAddr| {
        let uri = text(&secret, key).context("no such key")?;
        let uri = format!("{uri}&hostaddr={}&port={}&connect_timeout=30", address.ip(), address.port());
        cluster.psql_at(&uri)?.line("SELECT pg_is_in_recovery()").await
    };
    cluster.start().await?;
    let (primary, proxy) = (cluster.direct()?, cluster.proxy(0).address);
    for (key, address, expected) in [
        ("libpq-uri", primary, "f"),
        ("proxy-libpq-uri", proxy, "f"),
        ("proxy-read-libpq-uri", (proxy.ip(), ports::PROXY_READ).into(), "t"),
        ("read-libpq-uri", (cluster.member("pg-1").address, primary.port()).into(), "t"),
    ] {
        let answer = is_standby(key, address).await.context(key)?;
        ensure!(answer == expected, "{key}: {answer}");
    }

    // Whoever poses as the server asks for the password in clear text, or for none.
    for (method, refusal) in [("password", "not supported by server"), ("trust", "without channel binding")] {
        cluster.change_settings(&json!({"postgres": {"hba": [format!("hostssl app app all {method}")]}}));
        let is_refused = async || {
            Ok(is_standby("libpq-uri", primary).await.is_err_and(|it| it.to_string().contains(refusal)))
        };
        eventually("libpq refuses the server", is_refused).await?;
        is_standby("uri", primary).await.context("without channel binding")?;
    }
    Ok(())
}

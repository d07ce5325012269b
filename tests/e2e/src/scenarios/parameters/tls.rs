//! `openssl s_client` judges `postgres.minTlsVersion`.

use anyhow::{Context as _, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT};
use crate::faults::Fault;
use crate::plugin::PluginUser;
use crate::scenarios::backup::{archive_all, store, wait_for_backup};
use crate::scenarios::proxy::{PROXIED, sidecar, wait_for_proxies};
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../../docs/certificates.md");

/// Fails if a member or a proxy accepts TLS 1.2 while the spec forbids it, if the field replaces a pod, or if it breaks
/// replication, backups, a side-car or a failover.
pub(crate) async fn require_tls_13(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("tls-version").await?;
    store::start(world, &namespace).await?;
    let cluster =
        Cluster::minimal(world, &namespace, &json!({"spec": {"proxy": {}, "backup": store::backup()}}))
            .await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    wait_for_proxies(world, &cluster).await?;
    wait_for_backup(world, &cluster).await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let listeners = find_listeners(world, &cluster).await?;
    expect_handshakes(&bench, &listeners, "1_2", "Protocol version: TLSv1.2").await?;

    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    cluster.patch(world, &manual.yaml("minTlsVersion")?).await?;
    expect_handshakes(&bench, &listeners, "1_2", "alert protocol version").await?;
    expect_handshakes(&bench, &listeners, "1_3", "Protocol version: TLSv1.3").await?;
    world.say(manual.run(&namespace, "s_client").await?);
    cluster.snapshot(world).await?.ensure_untouched_since(&before)?;
    ensure!(find_listeners(world, &cluster).await? == listeners, "a proxy was replaced");

    let beside = sidecar::start(world, &cluster).await?;
    let session = bench.open_session(&bench.uri(PROXIED).await?).await?;
    Fault::Postmaster.inject(world, &cluster, before.leader_pod()?).await?;
    cluster.wait_until(world, "a new epoch", HEAL_TIMEOUT, |seen| seen.epoch() > before.epoch()).await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    session.check().await?;
    let version = "SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let seen = beside.run(&["psql", "-XAtc", version, sidecar::FOR_WRITES]).await?;
    ensure!(seen.trim() == "TLSv1.3", "the side-car uses {seen}");
    archive_all(world, &cluster).await?;
    PluginUser::new(world, &namespace, "edit").await?.expect_words(0, "backup", "is complete").await?;
    expect_handshakes(&bench, &listeners, "1_2", "alert protocol version").await?;

    cluster.patch(world, &json!({"spec": {"postgres": {"minTlsVersion": null}}})).await?;
    expect_handshakes(&bench, &listeners, "1_2", "Protocol version: TLSv1.2").await?;
    world.remove_namespace(&namespace).await
}

/// The address of each member, and both ports of each proxy.
async fn find_listeners(world: &E2eWorld, cluster: &Cluster) -> Result<Vec<String>> {
    let mut listeners = Vec::new();
    for pod in world.api::<Pod>(&cluster.namespace).list(&ListParams::default()).await? {
        let ports: &[u16] =
            match [names::labels::POOL, names::labels::PROXY].map(|it| pod.labels().contains_key(it)) {
                [_, true] => &[names::ports::POSTGRES, names::ports::PROXY_READ],
                [true, _] => &[names::ports::POSTGRES],
                _ => continue,
            };
        let address = pod.status.and_then(|status| status.pod_ip).context("a pod has no address")?;
        listeners.extend(ports.iter().map(|port| format!("{address}:{port}")));
    }
    ensure!(listeners.len() == 7, "{listeners:?}");
    Ok(listeners)
}

async fn expect_handshakes(
    bench: &Workbench<'_>,
    listeners: &[String],
    version: &str,
    words: &str,
) -> Result<()> {
    let script = r#"openssl s_client -brief -starttls postgres "-tls$1" -connect "$2" </dev/null 2>&1; true"#;
    for listener in listeners {
        wait::until(&format!("TLS {version} at {listener} gives {words:?}"), HANG_LIMIT, async || {
            let said = bench.run(&["sh", "-c", script, "sh", version, listener]).await?;
            wait::when(said.contains(words), || said.clone())
        })
        .await?;
    }
    Ok(())
}

//! Readers at the proxy's read Service and at a side-car outlive the standbys.

use anyhow::{Context, Result, ensure};
use api::ProxyMode;

use super::{PROXIED, PROXIED_READS, READS, WRITES, create, ensure_rows, proxies, replace_members, sidecar};
use crate::cluster::HEAL_TIMEOUT;
use crate::faults::{self, Fault};
use crate::scenarios::failover::switch_over;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

/// A transaction that cannot run again, and fails on a primary.
const BLOCK: &str = "BEGIN;\nSELECT 1 / pg_is_in_recovery()::int;\nSELECT pg_sleep(0.01);\nCOMMIT;";

pub(crate) async fn outlive_standbys(world: &E2eWorld, mode: ProxyMode) -> Result<()> {
    let cluster = create(world, mode).await?;
    let (bench, beside) =
        (Workbench::start(world, &cluster, None).await?, sidecar::start(world, &cluster).await?);
    bench.create_tables(&bench.uri(PROXIED).await?).await?;
    let uri = bench.uri(PROXIED_READS).await?;
    let in_recovery =
        beside.run(&["psql", "-XAtc", "SELECT pg_is_in_recovery()", sidecar::FOR_READS]).await?;
    ensure!(in_recovery.trim() == "t", "the side-car's port for reads leads to the primary");

    bench.run(&["sh", "-c", r#"printf '%s\n' "$1" > /tmp/block"#, "sh", BLOCK]).await?;
    let blocks = bench.start_pgbench(&uri, "--file=/tmp/block", "prepared").await?;
    let writer = beside.start_pgbench(sidecar::FOR_WRITES, WRITES, "prepared").await?;
    for _ in 0..2 {
        switch_over(world, &cluster, None).await?;
    }
    replace_members(world, &cluster).await?;
    blocks.finish().await?;
    ensure_rows(world, &cluster, writer.finish().await?).await?;
    bench.delete().await?;
    beside.delete().await?;

    for fault in [Fault::Postmaster, Fault::Container, Fault::NodeNetwork] {
        let seen = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
        let victim = seen.standbys().next().context("no standby")?;
        let mut proxies = proxies(world, &cluster).await?.into_iter();
        let survivor = proxies.find(|proxy| proxy.node != victim.node).context("the proxies share a node")?;
        let bench = Workbench::start(world, &cluster, survivor.node.as_deref()).await?;
        let uri = format!("{uri}&hostaddr={}&port=5433", survivor.ip.context("the proxy has no address")?);
        let sessions = [bench.open_session(&uri).await?, bench.open_session(&uri).await?];
        let ask = ["psql", "-XAtc", "SELECT inet_server_addr()", &uri];
        let servers = [bench.run(&ask).await?, bench.run(&ask).await?];
        ensure!(servers[0] != servers[1], "one standby gets all sessions: {servers:?}");
        let readers = bench.start_pgbench(&uri, READS, "prepared").await?;
        fault.inject(world, &cluster, victim).await?;
        for session in &sessions {
            session.check().await.with_context(|| format!("after {} of a standby", fault.name()))?;
        }
        readers.finish().await?;
        faults::end_all(world).await?;
        bench.delete().await?;
    }
    world.remove_namespace(&cluster.namespace).await
}

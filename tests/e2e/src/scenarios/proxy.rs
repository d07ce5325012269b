//! Sessions through the proxy outlive the primary. psql and pgbench never reconnect, so each of their
//! connections that ends fails a scenario.

pub(crate) mod applications;
pub(crate) mod extensions;
mod logins;
pub(crate) mod reads;
pub(super) mod sidecar;
pub(crate) mod start;
pub(crate) mod volumes;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::ProxyMode;
use api::health::Kind;
use api::names::{self, labels};
use api::requests::{Request as _, Restart};
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::ListParams;
use serde_json::json;

use crate::client::{ClientOptions, ClientPod, ensure_none_failed, gaps};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT, report_duration};
use crate::faults::{self, Fault};
use crate::scenarios::failover::{leader_change, switch_over, wait_for_next_epoch};
use crate::scenarios::{certificates, drivers};
use crate::snapshot::{ClusterSnapshot, MemberPod, identities};
use crate::steps::{expect_condition, set_secret, sql};
use crate::wait;
use crate::workbench::Workbench;
use crate::world::{E2eWorld, now};

const DIRECT: &str = "libpq-uri";
pub(crate) const PROXIED: &str = "proxy-libpq-uri";
const PROXIED_READS: &str = "proxy-read-libpq-uri";
pub(super) const WRITES: &str = "--builtin=tpcb-like";
const READS: &str = "--builtin=select-only";
const GAP_REPETITIONS: usize = 11;
/// How long a dead node with the primary and one proxy should stop new logins at most.
const LOGIN_TARGET: Duration = Duration::from_secs(5);

/// Fails if turning the proxy on or off ends a direct connection or touches a member.
pub(crate) async fn comes_and_goes(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let direct = bench.open_session(&bench.uri(DIRECT).await?).await?;
    cluster.patch(world, &json!({"spec": {"proxy": {}}})).await?;
    wait_for_proxies(world, &cluster).await?;
    direct.check().await?;
    cluster.snapshot(world).await?.ensure_untouched_since(&before)?;

    let uri = bench.uri(PROXIED).await?;
    let with_sidecar = sidecar::start(world, &cluster).await?;
    let sessions = [
        bench.open_session(&uri).await?,
        bench.open_session(&bench.uri(PROXIED_READS).await?).await?,
        with_sidecar.open_session(sidecar::FOR_WRITES).await?,
    ];
    expect_condition(world, &cluster, Kind::ProxyOutdated, "False", "").await?;
    bench.create_tables(&uri).await?;
    let writer = bench.start_pgbench(&uri, WRITES, "prepared").await?;
    let before = switch_over(world, &cluster, None).await?;
    ensure_rows(world, &cluster, writer.finish().await?).await?;

    // A crash rolls back open transactions, so only single statements go on without an error.
    let options = ClientOptions { secret_key: Some(PROXIED), only_kept: true, ..ClientOptions::default() };
    let inserter = ClientPod::start(world, &cluster, &options).await?;
    let reader = bench.start_pgbench(&uri, READS, "extended").await?;
    Fault::Postmaster.inject(world, &cluster, before.leader_pod()?).await?;
    wait_for_next_epoch(world, &cluster, &before).await?;
    let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    reader.finish().await?;
    let logs = inserter.finish_with_logs(world, &cluster).await?;
    ensure_none_failed(&logs)?;
    for session in sessions {
        session.check().await?;
        session.close().await?;
    }
    world.say(
        "idle sessions at both Services and at a side-car have kept their settings and prepared statements",
    );
    with_sidecar.delete().await?;

    let direct = bench.open_session(&bench.uri(DIRECT).await?).await?;
    cluster.patch(world, &json!({"spec": {"proxy": null}})).await?;
    let services = world.api::<Service>(&cluster.namespace);
    wait::until("the proxy is gone", HEAL_TIMEOUT, async || {
        wait::when(services.get_opt(&names::proxy(&cluster.name)).await?.is_none(), || {
            "its Service exists".into()
        })
    })
    .await?;
    direct.check().await?;
    cluster.snapshot(world).await?.ensure_untouched_since(&before)?;
    sql(world, &cluster, "DROP TABLE pgbench_accounts, pgbench_branches, pgbench_history, pgbench_tellers")
        .await?;
    bench.delete().await
}

pub(crate) async fn run_pgbench(world: &E2eWorld) -> Result<()> {
    let cluster = create(world, ProxyMode::Session).await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let uri = bench.uri(PROXIED).await?;
    bench.create_tables(&uri).await?;
    let mut running = Vec::new();
    for mode in ["simple", "extended", "prepared"] {
        running.push(bench.start_pgbench(&uri, WRITES, mode).await?);
    }
    for _ in 0..3 {
        switch_over(world, &cluster, None).await?;
    }
    replace_members(world, &cluster).await?;
    let mut acknowledged = 0;
    for pgbench in running {
        acknowledged += pgbench.finish().await?;
    }
    ensure_rows(world, &cluster, acknowledged).await?;
    world.remove_namespace(&cluster.namespace).await
}

/// The pools read the ordinary keys of the Secret, and retry nothing.
pub(crate) async fn use_pools(world: &E2eWorld, mode: ProxyMode) -> Result<()> {
    let cluster = create(world, mode).await?;
    set_secret(world, &cluster.namespace, "environment", &json!({"WITHOUT_RETRIES": "yes"})).await?;
    let environment = json!([{"secretRef": {"name": "environment"}}]);
    let printed =
        drivers::write_during(world, &cluster, &environment, Box::pin(replace_members(world, &cluster)))
            .await?;
    ensure!(!printed.contains("an idle connection ended"), "node-postgres saw an error: {printed}");
    world.remove_namespace(&cluster.namespace).await
}

pub(crate) async fn survive_faults(world: &E2eWorld) -> Result<()> {
    let cluster = create(world, ProxyMode::Session).await?;
    for fault in [Fault::Postmaster, Fault::NodePower, Fault::NodeNetwork] {
        let (before, survivor) = Box::pin(lead_beside_a_proxy(world, &cluster)).await?;
        let bench = Workbench::start(world, &cluster, survivor.node.as_deref()).await?;
        let uri = bench.uri(PROXIED).await?;
        let address = survivor.ip.context("the proxy has no address")?;
        let session = bench.open_session(&format!("{uri}&hostaddr={address}")).await?;
        let attempts = logins::start(&bench, &uri).await?;
        fault.inject(world, &cluster, before.leader_pod()?).await?;
        wait_for_next_epoch(world, &cluster, &before).await?;
        session.check().await.with_context(|| format!("after {}", fault.name()))?;
        let outage = attempts.finish().await?;
        world.say(format!("{}: the idle session has kept its state; {outage}", fault.name()));
        report_duration(world, "new logins were disturbed for", outage.longest(), LOGIN_TARGET, HANG_LIMIT)?;
        faults::end_all(world).await?;
        cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
        session.check().await?;
        bench.delete().await?;
    }
    world.remove_namespace(&cluster.namespace).await
}

/// The replacement ends with a failover, which the sessions survive only if their proxies have the new certificates.
pub(crate) async fn outlive_authority(world: &E2eWorld) -> Result<()> {
    let cluster = create(world, ProxyMode::Session).await?;
    let (bench, beside) =
        (Workbench::start(world, &cluster, None).await?, sidecar::start(world, &cluster).await?);
    let sessions = [
        bench.open_session(&bench.uri(PROXIED).await?).await?,
        bench.open_session(&bench.uri(PROXIED_READS).await?).await?,
        beside.open_session(sidecar::FOR_WRITES).await?,
        beside.open_session(sidecar::FOR_READS).await?,
    ];
    let attempts = logins::start(&beside, sidecar::FOR_WRITES).await?;
    Box::pin(certificates::replace_authority(world, &cluster)).await?;
    for session in &sessions {
        session.check().await?;
    }
    let outage = attempts.finish().await?;
    world.say(format!("at the side-car, {outage}"));
    report_duration(world, "its logins paused for", outage.without_success, LOGIN_TARGET, HANG_LIMIT)?;
    world.remove_namespace(&cluster.namespace).await
}

/// Two clients write through the same switchovers, one directly and one through the proxy. The figure is only
/// printed, but the second client must see no error.
pub(crate) async fn measure_gap(world: &E2eWorld) -> Result<()> {
    let cluster = create(world, ProxyMode::Session).await?;
    let kept = ClientOptions { only_kept: true, ..ClientOptions::default() };
    let direct = ClientOptions { host: Some(cluster.write_host()), ..kept.clone() };
    let direct = ClientPod::start(world, &cluster, &direct).await?;
    let proxied = ClientPod::start(world, &cluster, &kept).await?;
    let (began, mut added) = (now(), Vec::new());
    for _ in 0..GAP_REPETITIONS {
        let since = now();
        switch_over(world, &cluster, None).await?;
        let gap_of = async |client: &ClientPod| {
            client.wait_until_resumed(world, now()).await?;
            anyhow::Ok(i64::try_from(gaps(&client.between(world, since, now()).await?).1.as_millis())?)
        };
        let (direct, proxied) = (gap_of(&direct).await?, gap_of(&proxied).await?);
        world.say(format!("gap: direct {direct} ms, through the proxy {proxied} ms"));
        added.push(proxied - direct);
    }
    added.sort_unstable();
    let median = added.get(GAP_REPETITIONS / 2).context("no switchover")?;
    world.say(format!("the proxy adds {median} ms in the median (target 100 ms); all: {added:?}"));
    let logs = proxied.summary(world, Some(began)).await?;
    ensure_none_failed(&logs)?;
    direct.together_with(proxied).finish(world, &cluster).await?;
    world.remove_namespace(&cluster.namespace).await
}

async fn create(world: &E2eWorld, mode: ProxyMode) -> Result<Cluster> {
    create_with(world, &json!({"default": true, "mode": mode})).await
}

async fn create_with(world: &E2eWorld, proxy: &serde_json::Value) -> Result<Cluster> {
    let namespace = world.namespace("proxy").await?;
    let change = json!({"spec": {"proxy": proxy}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    wait_for_proxies(world, &cluster).await?;
    Ok(cluster)
}

pub(super) async fn wait_for_proxies(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    expect_condition(world, cluster, Kind::ProxyReady, "True", "2 of 2").await
}

pub(super) async fn proxies(world: &E2eWorld, cluster: &Cluster) -> Result<Vec<MemberPod>> {
    let selector = ListParams::default().labels(&format!("{}={}", labels::PROXY, cluster.name));
    Ok(world.api::<Pod>(&cluster.namespace).list(&selector).await?.iter().map(MemberPod::from).collect())
}

/// Replaces every member's pod, by the same roll-out as for a new image of PostgreSQL. The proxies must stay.
async fn replace_members(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let kept = identities(&proxies(world, cluster).await?);
    cluster.patch(world, &Restart(now().to_string()).patch()).await?;
    let is_new = |member: &MemberPod| before.members.iter().all(|old| old.uid != member.uid);
    let is_done = |seen: &ClusterSnapshot| seen.members.iter().all(is_new) && seen.deficiency(3).is_none();
    let after = cluster.wait_until(world, "all members are replaced", 2 * HEAL_TIMEOUT, is_done).await?;
    world.say(format!("all members are replaced: {}", leader_change(&before, &after)));
    ensure!(identities(&proxies(world, cluster).await?) == kept, "a proxy was replaced or restarted");
    Ok(())
}

/// Moves the leader to the node of one proxy. Returns the cluster, and the other proxy.
async fn lead_beside_a_proxy(world: &E2eWorld, cluster: &Cluster) -> Result<(ClusterSnapshot, MemberPod)> {
    wait_for_proxies(world, cluster).await?;
    let proxies = proxies(world, cluster).await?;
    let has_proxy = |member: &&MemberPod| proxies.iter().any(|proxy| proxy.node == member.node);
    let mut seen = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    if !has_proxy(&seen.leader_pod()?) {
        let to =
            seen.standbys().find(has_proxy).context("no member shares a node with a proxy")?.name.clone();
        seen = switch_over(world, cluster, Some(to)).await?;
    }
    let node = seen.leader_pod()?.node.clone();
    let survivor =
        proxies.into_iter().find(|proxy| proxy.node != node).context("the proxies share a node")?;
    Ok((seen, survivor))
}

pub(super) async fn ensure_rows(world: &E2eWorld, cluster: &Cluster, acknowledged: u64) -> Result<()> {
    let rows: u64 = sql(world, cluster, "SELECT count(*) FROM pgbench_history").await?.parse()?;
    ensure!(rows == acknowledged, "pgbench got {acknowledged} acknowledgements, and there are {rows} rows");
    world.say(format!("{rows} acknowledged transactions, and as many rows"));
    Ok(())
}

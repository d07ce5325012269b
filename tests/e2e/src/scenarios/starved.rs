//! Imitates busy nodes. Members, the proxy, the backup server and the operator get a twentieth of a core each,
//! and the API server answers them after three seconds.
//!
//! A CPU quota pauses a process for less than a second. So in the second half, the containers also stand still in turn.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::PostgresBackup;
use api::health::Kind;
use api::requests::{Request as _, RequestState, Switchover};
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use crate::client::{ClientOptions, ClientPod, gaps};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::snapshot::ClusterSnapshot;
use crate::world::{E2eWorld, now};
use crate::{faults, judge, wait};

const DEFAULT_SECONDS: u64 = 600;
const STALL: Duration = Duration::from_secs(20);
/// Longer than the operator's Lease.
const OPERATOR_STALL: Duration = Duration::from_secs(35);
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
const BACKUP: &str = "starved";

/// The node and the container ID, by pod name. A restarted container has another ID.
type Containers = BTreeMap<String, (String, String)>;

pub(crate) async fn starve_pods(world: &E2eWorld) -> Result<()> {
    let seconds = std::env::var("MATRIARCH_STARVED_SECONDS").map_or(Ok(DEFAULT_SECONDS), |it| it.parse())?;
    let half = Duration::from_secs(seconds / 2);
    let namespace = world.namespace("starved").await?;
    let backup = json!({"repositories": [{"name": "local", "volume": {"size": "1Gi"}}]});
    let change = json!({"spec": {"proxy": {"replicas": 1}, "backup": backup}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    wait::until("all is healthy", FORM_TIMEOUT, async || Ok(check_health(&cluster.snapshot(world).await?)))
        .await?;
    let (of_cluster, operators) =
        (find_containers(world.api(&namespace), "").await?, find_operators(world).await?);
    let options = ClientOptions { only_kept: true, ..ClientOptions::default() };
    let client = ClientPod::start(world, &cluster, &options).await?;

    for (node, id) in of_cluster.values().chain(operators.values()) {
        faults::starve(world, node, id).await?;
    }
    faults::delay_api(world).await?;
    let since = now();
    let spec = serde_json::from_value(json!({"cluster": {"name": cluster.name}, "type": "full"}))?;
    let backups = world.api::<PostgresBackup>(&namespace);
    backups.create(&PostParams::default(), &PostgresBackup::new(BACKUP, spec)).await?;
    cluster.request_switchover(world).await?;
    tokio::time::sleep(half).await;
    let phase = backups.get(BACKUP).await?.status.and_then(|status| status.phase);
    let phase = phase.context("the starved operator has not reconciled the backup")?;
    let (gap, _) = gaps(&client.between(world, since, now()).await?);
    world.say(format!("first half: backup {phase:?}, longest gap {gap}; {}", cluster.snapshot(world).await?));

    let stalls = operators.values().map(|(node, id)| faults::stall(world, node, id, OPERATOR_STALL));
    tokio::try_join!(try_join_all(stalls), stall_in_turn(world, &of_cluster, half))?;
    faults::end_all(world).await?;

    let recovered =
        wait::timed("all is healthy again", RECOVERY_LIMIT, async || check_recovery(world, &cluster).await)
            .await;
    let mut running = find_containers(world.api(&namespace), "").await?;
    running.extend(find_operators(world).await?);
    for (pod, container) in of_cluster.iter().chain(&operators) {
        ensure!(running.get(pod) == Some(container), "the container of {pod} was restarted");
    }
    let (switchover, took) = recovered?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    world.say(format!("healthy after {:.1} s; switchover: {switchover}; {after}", took.as_secs_f64()));
    let request = backups.get(BACKUP).await?.uid();
    let repositories = after
        .status()
        .and_then(|it| it.leader.backup.as_ref())
        .context("no backup status")?
        .repositories
        .iter();
    let made =
        repositories.flat_map(|it| it.backups.iter().flatten()).filter(|it| it.request == request).count();
    ensure!(made == 1, "one request has made {made} backups");
    client.finish(world, &cluster).await?;
    world.remove_namespace(&namespace).await
}

async fn stall_in_turn(world: &E2eWorld, containers: &Containers, during: Duration) -> Result<()> {
    let end = Instant::now() + during;
    for (node, id) in containers.values().cycle().take_while(|_| Instant::now() < end) {
        faults::stall(world, node, id, STALL).await?;
        tokio::time::sleep(STALL / 2).await;
    }
    Ok(())
}

fn check_health(seen: &ClusterSnapshot) -> Result<(), String> {
    for (type_, status) in [
        (Kind::Ready, "True"),
        (Kind::Degraded, "False"),
        (Kind::ProxyReady, "True"),
        (Kind::BackupHealthy, "True"),
    ] {
        let condition = seen.condition(type_);
        if condition.is_none_or(|it| it.status != status) {
            return Err(format!("{type_} is {condition:?}"));
        }
    }
    seen.deficiency(3).map_or(Ok(()), Err)
}

/// Returns what became of the switchover. It is refused if a failover has ended its epoch first.
async fn check_recovery(world: &E2eWorld, cluster: &Cluster) -> wait::Check<String> {
    let backup =
        world.api::<PostgresBackup>(&cluster.namespace).get(BACKUP).await?.status.unwrap_or_default();
    ensure!(backup.backup.is_some(), "the backup is {backup:?}");
    let seen = cluster.snapshot(world).await?;
    let request =
        seen.cluster.as_ref().and_then(Switchover::status).context("the switchover has no status")?;
    ensure!(
        matches!(request.state, RequestState::Done | RequestState::Refused),
        "the switchover is {request:?}"
    );
    Ok(check_health(&seen).map(|()| request.message.clone()))
}

async fn find_operators(world: &E2eWorld) -> Result<Containers> {
    find_containers(Api::all(world.client.clone()), "app.kubernetes.io/name=matriarch-operator").await
}

async fn find_containers(pods: Api<Pod>, labels: &str) -> Result<Containers> {
    let entry = |pod: Pod| {
        let name = pod.name_any();
        Some((name, (pod.spec?.node_name?, pod.status?.container_statuses?.pop()?.container_id?)))
    };
    let pods = pods.list(&ListParams::default().labels(labels)).await?.into_iter();
    let staying = pods.filter(|pod| pod.metadata.deletion_timestamp.is_none());
    staying.map(|pod| entry(pod).context("a pod has no container")).collect()
}

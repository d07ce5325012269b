//! The members' open connections to the API server fall silent, as when a load balancer forgets them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;

use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, report_duration};
use crate::faults::Fault;
use crate::scenarios::failover::wait_for_next_epoch;
use crate::steps::sql;
use crate::wait;
use crate::world::E2eWorld;

/// Runs in a pod's network namespace, so the rules end with the pod.
const SILENCE: &str = r#"ports=$(ss -Htn state established dport = :443 | sed -E "s/.*:([0-9]+) .*:443 *$/\1/" | paste -sd,)
    nft "add table inet mute; add chain inet mute in { type filter hook input priority 0; };
         add rule inet mute in tcp sport 443 tcp dport { $ports } drop" && echo $ports"#;

async fn silence(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    for pod in world.api::<Pod>(&cluster.namespace).list(&ListParams::default()).await? {
        let place = pod.spec.and_then(|it| it.node_name).zip(pod.status.and_then(|it| it.pod_ip));
        let (node, address) = place.context("a member does not run")?;
        let ports = world.shell_beside(&node, &address, &format!("sh -c '{SILENCE}'")).await?;
        world.say(format!("{address}: {} connections are silent", ports.split(',').count()));
    }
    Ok(())
}

/// Fails if the members notice that only when their watches end, after minutes.
pub(crate) async fn fall_silent(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    silence(world, &cluster).await?;
    cluster.set_parameter(world, "work_mem", "7MB").await?;
    let ((), took) = wait::timed("the parameter arrives", HANG_LIMIT, async || {
        let value = sql(world, &cluster, "SHOW work_mem").await?;
        wait::when(value == "7MB", || value)
    })
    .await?;
    report_duration(world, "until a change arrives", took, Duration::from_secs(18), HANG_LIMIT)?;

    silence(world, &cluster).await?;
    let began = Instant::now();
    Fault::Postmaster.inject(world, &cluster, before.leader_pod()?).await?;
    wait_for_next_epoch(world, &cluster, &before).await?;
    cluster.wait_until_agreed(world).await?;
    report_duration(
        world,
        "until label and status name the new leader",
        began.elapsed(),
        Duration::from_secs(18),
        HANG_LIMIT,
    )
}

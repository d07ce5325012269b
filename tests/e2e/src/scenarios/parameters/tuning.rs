//! A cluster with `postgres.tuning: auto` grows and shrinks under pgbench, by the manual's manifest.

use anyhow::{Result, ensure};
use api::FailoverCode;
use serde_json::{Value, json};

use super::{show_parameter, wait_for_value};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT, merge};
use crate::faults::exec_within;
use crate::plugin::PluginUser;
use crate::scenarios::proxy::{PROXIED, WRITES, ensure_rows, wait_for_proxies};
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../../docs/configure.md");
const DERIVED: [&str; 3] = ["effective_cache_size", "maintenance_work_mem", "shared_buffers"];
const SMALL: [&str; 3] = ["192MB", "16MB", "64MB"];
const LARGE: [&str; 3] = ["1536MB", "128MB", "512MB"];

/// Fails if a member is killed, if the primary changes other than by a switchover, or if a member ever runs with the
/// buffers of another pod's memory.
pub(crate) async fn grow_and_shrink(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("tuning").await?;
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    let large = manual.yaml("tuning: auto")?;
    let mut small = large.clone();
    let memory = json!({"memory": "256Mi"});
    merge(&mut small, &json!({"spec": {"resources": {"requests": memory, "limits": memory}}}));
    let mut first = json!({"spec": {"proxy": {}, "storage": {"size": "100Gi"}}});
    merge(&mut first, &small);
    let cluster = Cluster::minimal(world, &namespace, &first).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    wait_for_proxies(world, &cluster).await?;
    wait_for_value(world, &cluster, "max_wal_size", "4GB").await?;

    // The data exceeds the small pods' memory, so that their buffers fill.
    let bench = Workbench::start(world, &cluster, None).await?;
    let uri = bench.uri(PROXIED).await?;
    let fill = [
        "pgbench",
        "--initialize",
        "--quiet",
        "--init-steps=dtGvp",
        "--scale=20",
        "--username=postgres",
        "app",
    ];
    let as_owner = [&["env", "PGOPTIONS=-c role=app"], fill.as_slice()].concat();
    exec_within(world, &namespace, &cluster.leader(world).await?, &as_owner, FORM_TIMEOUT).await?;
    let pgbench = bench.start_pgbench(&uri, WRITES, "prepared").await?;

    resize(world, &cluster, &large, LARGE).await?;
    let shown = manual.run(&namespace, "kubectl matriarch status").await?;
    let line = PAGE.lines().map(str::trim).find(|line| line.starts_with("Tuning  "));
    ensure!(line.is_some_and(|line| shown.contains(line)), "{line:?} is missing in {shown}");
    resize(world, &cluster, &small, SMALL).await?;
    ensure_rows(world, &cluster, pgbench.finish().await?).await?;

    cluster.set_parameter(world, "Maintenance_Work_Mem", "20MB").await?;
    wait_for_value(world, &cluster, "maintenance_work_mem", "20MB").await?;
    let status = PluginUser::new(world, &namespace, "edit").await?.expect(0, &["status"]).await?;
    ensure!(status.contains("pg-0, pg-1, pg-2: effective_cache_size 192MB, shared_buffers 64MB"), "{status}");
    cluster.patch(world, &json!({"spec": {"postgres": {"tuning": null, "parameters": null}}})).await?;
    wait_for_value(world, &cluster, "shared_buffers", "128MB").await?;
    wait_for_value(world, &cluster, "max_wal_size", "1GB").await?;
    world.remove_namespace(&namespace).await
}

async fn resize(world: &E2eWorld, cluster: &Cluster, change: &Value, expected: [&str; 3]) -> Result<()> {
    let before = cluster.snapshot(world).await?;
    cluster.patch(world, change).await?;
    let mut faults = Vec::new();
    wait::until("all pods are replaced", 2 * HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        let last = seen.status().and_then(|status| status.leader.last_failover.as_ref());
        faults.extend(
            last.filter(|it| it.reason_code != Some(FailoverCode::Switchover)).map(|it| format!("{it:?}")),
        );
        faults.extend(
            seen.members.iter().filter(|it| it.restarts > 0).map(|it| format!("{} was restarted", it.name)),
        );
        let is_old = |uid: &str| before.members.iter().any(|old| old.uid == uid);
        for member in seen.members.iter().filter(|it| it.ready && !it.terminating) {
            let buffers = show_parameter(world, cluster, &member.name, "shared_buffers").await?;
            let is_same_pod =
                cluster.snapshot(world).await?.member(&member.name).is_some_and(|it| it.uid == member.uid);
            if is_same_pod && (buffers == expected[2]) == is_old(&member.uid) {
                faults
                    .push(format!("{} has shared_buffers {buffers}, which do not fit its pod", member.name));
            }
        }
        let is_done = seen.deficiency(3).is_none() && !seen.members.iter().any(|it| is_old(&it.uid));
        wait::when(is_done || !faults.is_empty(), || seen.to_string())
    })
    .await?;
    ensure!(faults.is_empty(), "{faults:?}");
    for (name, value) in DERIVED.into_iter().zip(expected) {
        wait_for_value(world, cluster, name, value).await?;
    }
    world.say(format!("every member has {expected:?}, without a kill or a failover"));
    Ok(())
}

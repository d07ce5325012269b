//! Tests that a changed parameter is applied by a reload if possible, and otherwise by restarts. The members
//! must restart in such an order that no standby ever has a lower `max_connections` than the primary.

pub(super) mod tls;
pub(super) mod tuning;
pub(crate) mod tuning_speed;

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::exec;
use crate::judge;
use crate::scenarios::control::start_times;
use crate::scenarios::failover::start_bystander;
use crate::wait;
use crate::world::{E2eWorld, now};

/// Fails if a reloadable parameter causes a restart, a member stays in `pending_restart`, or the primary
/// allows more connections than its standbys (P19).
pub(crate) async fn changed(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let began = start_times(world, &cluster, &client).await?;

    cluster.set_parameter(world, "work_mem", "7MB").await?;
    wait_for_value(world, &cluster, "work_mem", "7MB").await?;
    ensure!(start_times(world, &cluster, &client).await? == began, "a reload would have been enough");
    world.say("work_mem: reloaded everywhere, nobody restarted");

    for (value, order) in [("130", "standbys first"), ("90", "the primary first")] {
        let since = now();
        cluster.set_parameter(world, "max_connections", value).await?;
        let steps = watch_restart_order(world, &cluster, value).await?;
        world.say(format!("max_connections {value}: restarted {order}; {steps}"));
        judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
        cluster.wait_until_cleared(world, api::health::Kind::PendingRestart).await?;
        client.report_gap(world, "gap", since, std::time::Duration::from_secs(3)).await?;
    }
    ensure!(start_times(world, &cluster, &client).await? != began, "nobody was restarted");

    for parameter in ["work_mem", "max_connections"] {
        cluster.set_parameter(world, parameter, Value::Null).await?;
    }
    wait_for_value(world, &cluster, "max_connections", "100").await?;
    judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    client.finish(world, &cluster).await
}

/// Waits until `max_connections` is `value` on all members. Fails if a standby has a lower setting than the
/// primary at any time, because that would pause the standby's WAL replay (P19).
async fn watch_restart_order(world: &E2eWorld, cluster: &Cluster, value: &str) -> Result<String> {
    let mut steps: Vec<String> = Vec::new();
    let mut violations: Vec<String> = Vec::new();
    wait::until(
        "the value everywhere, never less on a standby than on the primary",
        HEAL_TIMEOUT,
        async || {
            let seen = cluster.snapshot(world).await?;
            let mut values: BTreeMap<String, u32> = BTreeMap::new();
            for member in &seen.members {
                // Skip a member that is restarting, because it cannot answer.
                let Ok(text) = show_parameter(world, cluster, &member.name, "max_connections").await else {
                    continue;
                };
                values.insert(member.name.clone(), text.parse().context("a number of connections")?);
            }
            let primary = seen.leader().and_then(|leader| values.get(leader)).copied();
            // The values can be compared only when the primary did not change while they were read.
            let still = cluster.snapshot(world).await?.leader() == seen.leader();
            if let (Some(primary), true) = (primary, still) {
                violations.extend(lower_than_primary(&values, primary));
            }
            let step = values.values().map(ToString::to_string).collect::<Vec<_>>().join("/");
            if steps.last() != Some(&step) {
                steps.push(step);
            }
            let everybody = values.len() == 3 && values.values().all(|one| one.to_string() == value);
            wait::when(everybody, || format!("{values:?}"))
        },
    )
    .await?;
    ensure!(violations.is_empty(), "P19: a standby had fewer connections than the primary: {violations:?}");
    Ok(format!("seen {}", steps.join(" → ")))
}

fn lower_than_primary(values: &BTreeMap<String, u32>, primary: u32) -> Option<String> {
    values.values().any(|value| *value < primary).then(|| format!("primary {primary}, all {values:?}"))
}

async fn wait_for_value(world: &E2eWorld, cluster: &Cluster, parameter: &str, value: &str) -> Result<()> {
    wait::until("the value on every member", HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        let mut values = Vec::new();
        for member in &seen.members {
            values.push(show_parameter(world, cluster, &member.name, parameter).await?);
        }
        wait::when(values.len() == 3 && values.iter().all(|one| one == value), || format!("{values:?}"))
    })
    .await
}

pub(crate) async fn show_parameter(
    world: &E2eWorld,
    cluster: &Cluster,
    pod: &str,
    parameter: &str,
) -> Result<String> {
    let query = format!("show {parameter}");
    let command =
        ["psql", "--username=postgres", "--no-psqlrc", "--tuples-only", "--no-align", "--command", &query];
    Ok(exec(world, &cluster.namespace, pod, &command).await?.trim().to_owned())
}

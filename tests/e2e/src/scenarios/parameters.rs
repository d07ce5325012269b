//! Parameters change by a reload if possible, else by restarts in the order that standbys need.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::client::gaps;
use crate::cluster::{Cluster, FORM, HEAL, report_duration};
use crate::faults::exec;
use crate::judge;
use crate::scenarios::control::start_times;
use crate::scenarios::failover::{HANG, start_bystander};
use crate::wait;
use crate::world::{World, now};

/// Fails if a reloadable parameter causes a restart, a member stays in `pending_restart`, or the primary allows more
/// connections than its standbys (P19).
pub(crate) async fn changed(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let began = start_times(world, &cluster, &client).await?;

    set_parameter(world, &cluster, "work_mem", &json!("7MB")).await?;
    wait_for_value(world, &cluster, "work_mem", "7MB").await?;
    ensure!(start_times(world, &cluster, &client).await? == began, "a reload would have been enough");
    world.say("work_mem: reloaded everywhere, nobody restarted");

    for (value, order) in [("130", "standbys first"), ("90", "the primary first")] {
        let since = now();
        set_parameter(world, &cluster, "max_connections", &json!(value)).await?;
        let highest_on_standby = watch_restart_order(world, &cluster, value).await?;
        world.say(format!("max_connections {value}: restarted {order}; {highest_on_standby}"));
        judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL).await?;
        wait_until_none_pending(world, &cluster).await?;
        let (text, longest) = gaps(&client.between(world, since, now()).await?);
        world.say(format!("gap: {text}"));
        report_duration(world, "longest gap", longest, std::time::Duration::from_secs(3), HANG)?;
    }
    ensure!(start_times(world, &cluster, &client).await? != began, "nobody was restarted");

    for parameter in ["work_mem", "max_connections"] {
        set_parameter(world, &cluster, parameter, &Value::Null).await?;
    }
    wait_for_value(world, &cluster, "max_connections", "100").await?;
    judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL).await?;
    client.finish(world, &cluster).await?;
    Ok(())
}

/// Waits until all members have the value. Fails when a standby had a lower value than the primary at that time (P19).
async fn watch_restart_order(world: &World, cluster: &Cluster, value: &str) -> Result<String> {
    let mut steps: Vec<String> = Vec::new();
    let mut violations: Vec<String> = Vec::new();
    wait::until("the value everywhere, never less on a standby than on the primary", HEAL, async || {
        let seen = cluster.look(world).await?;
        let mut values: BTreeMap<String, u32> = BTreeMap::new();
        for member in &seen.members {
            // A member that restarts has no value.
            let Ok(text) = show_parameter(world, cluster, &member.name, "max_connections").await else {
                continue;
            };
            values.insert(member.name.clone(), text.parse().context("a number of connections")?);
        }
        let primary = seen.leader().and_then(|leader| values.get(leader)).copied();
        // The values can be compared only when the primary did not change while they were read.
        let still = cluster.look(world).await?.leader() == seen.leader();
        if let (Some(primary), true) = (primary, still) {
            violations.extend(lower_than_primary(&values, primary));
        }
        let step = values.values().map(ToString::to_string).collect::<Vec<_>>().join("/");
        if steps.last() != Some(&step) {
            steps.push(step);
        }
        let everybody = values.len() == 3 && values.values().all(|one| one.to_string() == value);
        wait::when(everybody, || format!("{values:?}"))
    })
    .await?;
    ensure!(violations.is_empty(), "P19: a standby had fewer connections than the primary: {violations:?}");
    Ok(format!("seen {}", steps.join(" → ")))
}

fn lower_than_primary(values: &BTreeMap<String, u32>, primary: u32) -> Option<String> {
    values.values().any(|value| *value < primary).then(|| format!("primary {primary}, all {values:?}"))
}

async fn set_parameter(world: &World, cluster: &Cluster, parameter: &str, value: &Value) -> Result<()> {
    cluster.patch(world, &json!({"spec": {"postgres": {"parameters": {parameter: value}}}})).await
}

async fn wait_for_value(world: &World, cluster: &Cluster, parameter: &str, value: &str) -> Result<()> {
    wait::until("the value on every member", HEAL, async || {
        let seen = cluster.look(world).await?;
        let mut values = Vec::new();
        for member in &seen.members {
            values.push(show_parameter(world, cluster, &member.name, parameter).await?);
        }
        wait::when(values.len() == 3 && values.iter().all(|one| one == value), || format!("{values:?}"))
    })
    .await
    .map(drop)
}

/// Reads a parameter from the PostgreSQL of a member.
pub(crate) async fn show_parameter(
    world: &World,
    cluster: &Cluster,
    pod: &str,
    parameter: &str,
) -> Result<String> {
    let query = format!("show {parameter}");
    let command =
        ["psql", "--username=postgres", "--no-psqlrc", "--tuples-only", "--no-align", "--command", &query];
    Ok(exec(world, &cluster.namespace, pod, &command).await?.trim().to_owned())
}

async fn wait_until_none_pending(world: &World, cluster: &Cluster) -> Result<()> {
    wait::until("nothing waits for a restart, as the condition says", HEAL, async || {
        let pending = cluster.look(world).await?.condition(api::conditions::types::PENDING_RESTART);
        wait::when(pending.as_ref().is_none_or(|(status, ..)| status != "True"), || format!("{pending:?}"))
    })
    .await
    .map(drop)
}

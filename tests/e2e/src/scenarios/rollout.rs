//! Edits whose mistake shows only in the cluster: the roll-out stops at the first member, is reverted, and a condition
//! reports it (K12).
//!
//! Fails if the roll-out continues to the second member, the bad template stays in the StatefulSet, or recovery
//! requires deleting a pod by hand.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use api::conditions::{reasons, types};
use serde_json::{Value, json};

use crate::client::{gaps, list};
use crate::cluster::{Cluster, FORM, HEAL};
use crate::judge;
use crate::scenarios::control::start_times;
use crate::scenarios::failover::{HANG, start_bystander};
use crate::scenarios::parameters::show_parameter;
use crate::snapshot::Snapshot;
use crate::wait;
use crate::world::{World, now};

/// A value that the schema accepts, that PostgreSQL refuses, and that needs a restart.
///
/// Fails if PostgreSQL restarts with the unchecked value, `SpecValid` does not report the refusal, or the last good
/// value is lost.
pub(crate) async fn bad_parameter(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let began = start_times(world, &cluster, &client).await?;
    let good = current_values(world, &cluster).await?;
    let since = now();
    cluster.patch(world, &parameter(&json!("a lot"))).await?;
    let told = wait_for_refusal(world, &cluster).await?;
    world.say(format!("told: {told}"));
    let meanwhile = current_values(world, &cluster).await?;
    ensure!(meanwhile == good, "shared_buffers was {good:?} and is {meanwhile:?}");
    ensure!(
        start_times(world, &cluster, &client).await? == began,
        "PostgreSQL was restarted for a value that it refuses"
    );
    cluster.patch(world, &parameter(&Value::Null)).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL).await?;
    wait_until_cleared(world, &cluster, "shared_buffers").await?;
    ensure!(
        start_times(world, &cluster, &client).await? == began,
        "PostgreSQL was restarted when the edit was undone"
    );
    ensure_unharmed(world, &before, &after, &client.summary(world, Some(since)).await?)?;
    client.finish(world, &cluster).await?;
    Ok(())
}

/// Sets an image that no node has. Pulling is disabled to avoid waiting for an unreachable registry. A pod that is
/// deleted meanwhile must get the last good template.
pub(crate) async fn missing_image(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let image = before.leader_pod()?.image.clone().context("the primary has no image")?;
    let missing = "rig.test/there-is-no-such-image:1";
    let client = start_bystander(world, &cluster, &before).await?;
    let since = now();
    cluster.patch(world, &json!({"spec": {"image": missing, "imagePullPolicy": "Never"}})).await?;
    wait::until("the roll-out is halted", HEAL, async || {
        let seen = cluster.look(world).await?;
        let halted = seen.condition(types::ROLL_OUT_HALTED);
        let ok =
            halted.as_ref().is_some_and(|(status, _, message)| status == "True" && message.contains(missing));
        wait::when(ok, || format!("{halted:?} {seen}"))
    })
    .await?;
    let seen = cluster.look(world).await?;
    let bad = seen.members.iter().filter(|member| member.image.as_deref() == Some(missing)).count();
    ensure!(bad <= 1, "{bad} members got the bad image: {seen}");
    ensure!(seen.leader_pod()?.image.as_deref() == Some(&image), "the primary got the bad image: {seen}");

    // A new pod must get the last good template.
    let replica = seen.standbys().find(|member| member.image.as_deref() == Some(&image));
    let replica = replica.context("no good replica is left")?.clone();
    cluster.delete_pod(world, &replica.name, None).await?;
    wait::until("a pod deleted meanwhile gets the good template", HEAL, async || {
        let seen = cluster.look(world).await?;
        let good = seen.member(&replica.name).is_some_and(|member| {
            member.uid != replica.uid && member.ready && member.image.as_deref() == Some(&image)
        });
        wait::when(good, || seen.to_string())
    })
    .await?;
    // While the roll-out is halted, all members must be there with the good image.
    let halted = cluster.whole(world, 3, HEAL).await?;
    ensure!(halted.members.iter().all(|member| member.image.as_deref() == Some(&image)), "{halted}");

    cluster.patch(world, &json!({"spec": {"image": null, "imagePullPolicy": null}})).await?;
    wait::until("the condition is cleared", HEAL, async || {
        let seen = cluster.look(world).await?;
        let halted = seen.condition(types::ROLL_OUT_HALTED);
        wait::when(halted.as_ref().is_none_or(|(status, ..)| status != "True"), || format!("{halted:?}"))
    })
    .await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL).await?;
    ensure!(after.leader() == before.leader(), "the primary changed: {before} became {after}");
    ensure_unharmed(world, &before, &after, &client.summary(world, Some(since)).await?)?;
    client.finish(world, &cluster).await?;
    Ok(())
}

fn parameter(value: &Value) -> Value {
    json!({"spec": {"postgres": {"parameters": {"shared_buffers": value}}}})
}

/// Waits until `SpecValid` reports the refused parameter and the value that stays in force; returns its message.
async fn wait_for_refusal(world: &World, cluster: &Cluster) -> Result<String> {
    let (text, _) = wait::until("the user is told", HEAL, async || {
        let seen = cluster.look(world).await?;
        Ok(match seen.condition(types::SPEC_VALID) {
            Some((status, reason, message)) if is_refusal(&status, &reason, &message) => Ok(message),
            _ => Err(conditions(&seen).join("; ")),
        })
    })
    .await?;
    Ok(text)
}

fn is_refusal(status: &str, reason: &str, message: &str) -> bool {
    let words = ["shared_buffers", "last good ones stay in force", "correct spec.postgres.parameters"];
    status == "False"
        && reason == reasons::PARAMETERS_REFUSED
        && words.iter().all(|word| message.contains(word))
}

/// The value that each member's PostgreSQL has.
async fn current_values(world: &World, cluster: &Cluster) -> Result<BTreeMap<String, String>> {
    let mut values = BTreeMap::new();
    for member in cluster.look(world).await?.members {
        let value = show_parameter(world, cluster, &member.name, "shared_buffers").await?;
        values.insert(member.name, value);
    }
    ensure!(values.len() == 3, "only {values:?}");
    Ok(values)
}

/// Waits until no condition mentions the parameter.
async fn wait_until_cleared(world: &World, cluster: &Cluster, parameter: &str) -> Result<()> {
    wait::until("the condition is cleared", HEAL, async || {
        let all = conditions(&cluster.look(world).await?);
        wait::when(!all.iter().any(|text| text.contains(parameter)), || all.join("; "))
    })
    .await?;
    Ok(())
}

fn conditions(seen: &Snapshot) -> Vec<String> {
    let status = seen.cluster.as_ref().and_then(|cluster| cluster.status.as_ref());
    status
        .map(|status| {
            status
                .conditions
                .iter()
                .map(|one| format!("{}={} {}: {}", one.type_, one.status, one.reason, one.message))
                .collect()
        })
        .unwrap_or_default()
}

fn ensure_unharmed(
    world: &World,
    before: &Snapshot,
    after: &Snapshot,
    logs: &[crate::client::Judgement],
) -> Result<()> {
    let (text, longest) = gaps(logs);
    world.say(format!("gap all the while: {text}"));
    ensure!(longest < HANG, "writes stopped for {longest:?}: {}", list(logs));
    ensure!(before.members.len() == after.members.len(), "members were lost: {before} became {after}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_of_this_parameter_is_one() {
        let good = "pg-1 refuses parameters, the last good ones stay in force: invalid value for parameter \
                    \"shared_buffers\": \"a lot\"; correct spec.postgres.parameters";
        assert!(is_refusal("False", "ParametersRefused", good));
        assert!(!is_refusal("True", "ParametersRefused", good));
        assert!(!is_refusal("False", "Refused", good));
        assert!(!is_refusal("False", "ParametersRefused", "shared_buffers"));
        assert!(!is_refusal("False", "ParametersRefused", &good.replace("shared_buffers", "work_mem")));
    }
}

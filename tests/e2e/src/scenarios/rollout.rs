//! Tests edits of the spec that pass validation but fail at run time. The roll-out must stop at the first
//! member and be reverted, and a condition must report the failure (K12).
//!
//! Fails if the roll-out continues to the second member, or if the faulty pod template stays in the
//! StatefulSet. Also fails if the cluster recovers only after a pod is deleted by hand.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use api::health::{Kind, Reason};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::{Value, json};

use crate::client::{gaps, list};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT};
use crate::judge;
use crate::scenarios::control::start_times;
use crate::scenarios::failover::start_bystander;
use crate::scenarios::parameters::show_parameter;
use crate::snapshot::{ClusterSnapshot, MemberPod};
use crate::wait;
use crate::world::{E2eWorld, now};

/// Sets `shared_buffers`, which needs a restart, to a value that the CRD accepts but PostgreSQL refuses.
///
/// Fails if PostgreSQL is restarted with the invalid value, or if the last good value is lost. Also fails if
/// the condition `SpecValid` does not report the refusal.
pub(crate) async fn bad_parameter(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let began = start_times(world, &cluster, &client).await?;
    let good = current_values(world, &cluster).await?;
    let since = now();
    cluster.set_parameter(world, "shared_buffers", "a lot").await?;
    let refuses = |it: &Condition| is_refusal(&it.status, &it.reason, &it.message);
    let refusal = cluster.wait_for_condition(world, Kind::SpecValid, refuses).await?;
    world.say(format!("reported: {}", refusal.message));
    let meanwhile = current_values(world, &cluster).await?;
    ensure!(meanwhile == good, "shared_buffers was {good:?} and is {meanwhile:?}");
    ensure!(
        start_times(world, &cluster, &client).await? == began,
        "PostgreSQL was restarted for a value that it refuses"
    );
    cluster.set_parameter(world, "shared_buffers", Value::Null).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    wait_until_unmentioned(world, &cluster, "shared_buffers").await?;
    ensure!(
        start_times(world, &cluster, &client).await? == began,
        "PostgreSQL was restarted when the edit was undone"
    );
    ensure_unharmed(world, &before, &after, &client.summary(world, Some(since)).await?)?;
    client.finish(world, &cluster).await
}

/// Sets an image that no node has, and disables pulling so that no node waits for an unreachable registry.
/// Then deletes a pod while the roll-out is halted. The new pod must get the last working pod template.
pub(crate) async fn missing_image(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let image = before.leader_pod()?.image.clone().context("the primary has no image")?;
    let missing = "rig.test/there-is-no-such-image:1";
    let client = start_bystander(world, &cluster, &before).await?;
    let since = now();
    cluster.patch(world, &json!({"spec": {"image": missing, "imagePullPolicy": "Never"}})).await?;
    let is_halted = |it: &Condition| it.status == "True" && it.message.contains(missing);
    cluster.wait_for_condition(world, Kind::RollOutHalted, is_halted).await?;
    let seen = cluster.snapshot(world).await?;
    let bad = seen.members.iter().filter(|member| member.image.as_deref() == Some(missing)).count();
    ensure!(bad <= 1, "{bad} members got the bad image: {seen}");
    ensure!(seen.leader_pod()?.image.as_deref() == Some(&image), "the primary got the bad image: {seen}");

    let replica = seen.standbys().find(|member| member.image.as_deref() == Some(&image));
    let replica = replica.context("no good replica is left")?.clone();
    cluster.delete_pod(world, &replica.name, None).await?;
    let is_good =
        |new: &MemberPod| new.uid != replica.uid && new.ready && new.image.as_deref() == Some(&image);
    let is_back = |seen: &ClusterSnapshot| seen.member(&replica.name).is_some_and(is_good);
    cluster.wait_until(world, "the new pod has the good image", HEAL_TIMEOUT, is_back).await?;
    let halted = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    ensure!(halted.members.iter().all(|member| member.image.as_deref() == Some(&image)), "{halted}");

    cluster.patch(world, &json!({"spec": {"image": null, "imagePullPolicy": null}})).await?;
    cluster.wait_until_cleared(world, Kind::RollOutHalted).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    after.ensure_same_leader(&before)?;
    ensure_unharmed(world, &before, &after, &client.summary(world, Some(since)).await?)?;
    client.finish(world, &cluster).await
}

/// A side-car of all members stops being ready, as when its backend is down, and the user removes it.
pub(crate) async fn unready_side_car(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let first = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let replace_pods = async |template: Value, old: &ClusterSnapshot| {
        cluster.patch(world, &json!({"spec": {"podTemplate": template}})).await?;
        let are_new = |seen: &ClusterSnapshot| {
            old.members.iter().all(|old| seen.member(&old.name).is_some_and(|new| new.uid != old.uid))
        };
        cluster.wait_until(world, "all pods are replaced", HEAL_TIMEOUT * 3, are_new).await?;
        cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await
    };
    let shipper = json!({
        "name": "shipper", "image": first.leader_pod()?.image,
        "command": ["sh", "-c", "trap exit TERM; while sleep 1; do :; done"],
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        "readinessProbe": {"periodSeconds": 2, "timeoutSeconds": 10, "exec": {"command": ["test", "!", "-e", "/dev/shm/down"]}},
    });
    let before = replace_pods(json!({"spec": {"containers": [shipper]}}), &first).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let since = now();
    for member in &before.members {
        world
            .rig(&[
                "kubectl",
                "exec",
                "-n",
                &cluster.namespace,
                &member.name,
                "-c",
                "shipper",
                "--",
                "touch",
                "/dev/shm/down",
            ])
            .await?;
    }
    let names_all = |it: &Condition| {
        it.message.contains("shipper")
            && before.members.iter().all(|member| it.message.contains(&member.name))
    };
    world.say(cluster.wait_for_condition(world, Kind::Degraded, names_all).await?.message);
    cluster.wait_for_condition(world, Kind::Ready, |it: &Condition| it.status == "True").await?;
    let after = replace_pods(Value::Null, &before).await?;
    ensure_unharmed(world, &before, &after, &client.summary(world, Some(since)).await?)?;
    client.finish(world, &cluster).await
}

fn is_refusal(status: &str, reason: &str, message: &str) -> bool {
    let words = ["shared_buffers", "last good ones stay in force", "correct spec.postgres.parameters"];
    status == "False"
        && reason == Reason::ParametersRefused.as_str()
        && words.iter().all(|word| message.contains(word))
}

async fn current_values(world: &E2eWorld, cluster: &Cluster) -> Result<BTreeMap<String, String>> {
    let mut values = BTreeMap::new();
    for member in cluster.snapshot(world).await?.members {
        let value = show_parameter(world, cluster, &member.name, "shared_buffers").await?;
        values.insert(member.name, value);
    }
    ensure!(values.len() == 3, "only {values:?}");
    Ok(values)
}

async fn wait_until_unmentioned(world: &E2eWorld, cluster: &Cluster, parameter: &str) -> Result<()> {
    wait::until("the condition is cleared", HEAL_TIMEOUT, async || {
        let all = conditions(&cluster.snapshot(world).await?);
        wait::when(!all.iter().any(|text| text.contains(parameter)), || all.join("; "))
    })
    .await
}

fn conditions(seen: &ClusterSnapshot) -> Vec<String> {
    let conditions = seen.status().into_iter().flat_map(|status| &status.operator.conditions);
    conditions.map(|it| format!("{}={} {}: {}", it.type_, it.status, it.reason, it.message)).collect()
}

fn ensure_unharmed(
    world: &E2eWorld,
    before: &ClusterSnapshot,
    after: &ClusterSnapshot,
    logs: &[crate::client::Judgement],
) -> Result<()> {
    let (text, longest) = gaps(logs);
    world.say(format!("gap all the while: {text}"));
    ensure!(longest < HANG_LIMIT, "writes stopped for {longest:?}: {}", list(logs));
    ensure!(before.members.len() == after.members.len(), "members were lost: {before} became {after}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_of_this_parameter_counts() {
        let good = "pg-1 refuses parameters, the last good ones stay in force: invalid value for parameter \
                    \"shared_buffers\": \"a lot\"; correct spec.postgres.parameters";
        assert!(is_refusal("False", "ParametersRefused", good));
        assert!(!is_refusal("True", "ParametersRefused", good));
        assert!(!is_refusal("False", "Refused", good));
        assert!(!is_refusal("False", "ParametersRefused", "shared_buffers"));
        assert!(!is_refusal("False", "ParametersRefused", &good.replace("shared_buffers", "work_mem")));
    }
}

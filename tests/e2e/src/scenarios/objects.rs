//! The operator recreates objects that a user deletes by mistake, except while the cluster is paused.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::{health, names};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt;
use kube::api::DeleteParams;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::client::gaps;
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT, report_duration};
use crate::faults::Fault;
use crate::judge;
use crate::scenarios::failover::{start_bystander, wait_for_next_epoch};
use crate::snapshot::MemberPod;
use crate::wait;
use crate::world::{E2eWorld, now};

/// How long the scenario waits for a change that must not happen.
const OBSERVATION_TIME: Duration = Duration::from_secs(6);

/// Deletes a cluster's objects one by one, and waits for each to be recreated. Fails if:
/// - the operator does not watch one of these kinds of objects;
/// - an EndpointSlice stays missing until the next failover;
/// - a client cannot log in with the recreated Secrets.
pub(crate) async fn come_back(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let since = now();
    let name = cluster.name.as_str();
    delete_and_wait::<ConfigMap>(world, &cluster, &names::settings(name)).await?;
    delete_and_wait::<PodDisruptionBudget>(world, &cluster, &names::disruption_budget(name)).await?;
    delete_and_wait::<RoleBinding>(world, &cluster, &names::member_role(name)).await?;
    delete_and_wait::<Role>(world, &cluster, &names::member_role(name)).await?;
    for secret in [names::superuser_secret(name), names::server_secret(name)] {
        delete_and_wait::<Secret>(world, &cluster, &secret).await?;
    }
    for service in [names::headless_service(name), names::read_service(name), names::write_service(name)] {
        delete_and_wait::<Service>(world, &cluster, &service).await?;
    }
    for service in [names::read_service(name), names::write_service(name)] {
        delete_and_wait::<EndpointSlice>(world, &cluster, &format!("{service}-ipv4")).await?;
    }
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    after.ensure_same_leader(&before)?;

    // A long gap in the client's writes is expected: the recreated write Service has a new address, and
    // Kubernetes' DNS server caches the old address for 30 s.
    client.report_gap(world, "gap while all of them were deleted", since, Duration::from_secs(32)).await?;
    client.finish(world, &cluster).await?;

    // The recreated Secret has a newly generated password. The next client must be able to log in with it.
    delete_and_wait::<Secret>(world, &cluster, &names::app_secret(name)).await?;
    let client = start_bystander(world, &cluster, &after).await?;

    // The pods are deleted together with the StatefulSet; their data must survive.
    let since = now();
    delete_and_wait::<StatefulSet>(world, &cluster, &names::stateful_set(name)).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    let is_new = |member: &MemberPod| before.member(&member.name).is_some_and(|old| old.uid != member.uid);
    ensure!(after.members.iter().all(is_new), "the pods of the old StatefulSet stayed: {after}");
    client.wait_until_resumed(world, now()).await?;
    let (text, longest) = gaps(&client.between(world, since, now()).await?);
    world.say(format!("gap while the StatefulSet and all pods were gone: {text}"));
    report_duration(world, "longest gap", longest, Duration::from_secs(30), Duration::from_secs(120))?;
    client.finish(world, &cluster).await
}

/// Fails if the operator recreates an object of a paused cluster, or an election depends on the operator.
pub(crate) async fn paused(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    cluster.patch(world, &json!({"spec": {"paused": true}})).await?;
    let is_paused = |it: &Condition| it.reason == health::Reason::Paused;
    cluster.wait_for_condition(world, health::Kind::Progressing, is_paused).await?;
    let budget = names::disruption_budget(&cluster.name);
    let budgets = world.api::<PodDisruptionBudget>(&cluster.namespace);
    budgets.delete(&budget, &DeleteParams::default()).await?;
    let since = now();
    Fault::Postmaster.inject(world, &cluster, before.leader_pod()?).await?;
    wait_for_next_epoch(world, &cluster, &before).await?;
    client.wait_until_resumed(world, now()).await?;
    client.report_gap(world, "gap of a failover while paused", since, Duration::from_secs(3)).await?;
    tokio::time::sleep(OBSERVATION_TIME).await;
    ensure!(budgets.get_opt(&budget).await?.is_none(), "a paused cluster's {budget} came back");
    cluster.patch(world, &json!({"spec": {"paused": false}})).await?;
    wait::until("the deleted object comes back after the pause", HEAL_TIMEOUT, async || {
        wait::when(budgets.get_opt(&budget).await?.is_some(), || format!("no {budget}"))
    })
    .await?;
    judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    client.finish(world, &cluster).await
}

async fn delete_and_wait<K>(world: &E2eWorld, cluster: &Cluster, name: &str) -> Result<()>
where
    K: kube::Resource<Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    K::DynamicType: Default,
{
    let kind = K::kind(&K::DynamicType::default()).into_owned();
    let objects = world.api::<K>(&cluster.namespace);
    let old = objects.get(name).await.with_context(|| format!("get {kind} {name}"))?.uid();
    objects.delete(name, &DeleteParams::default()).await.with_context(|| format!("delete {kind} {name}"))?;
    let ((), took) = wait::timed(&format!("{kind} {name} is there again"), HEAL_TIMEOUT, async || {
        let found = objects.get_opt(name).await?;
        let back =
            found.as_ref().is_some_and(|new| new.uid() != old && new.meta().deletion_timestamp.is_none());
        wait::when(back, || format!("{:?}", found.map(|found| found.meta().clone())))
    })
    .await?;
    world.say(format!("{kind} {name} came back after {:.1} s", took.as_secs_f64()));
    Ok(())
}

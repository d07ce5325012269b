//! Waits until a cluster is as its manifest says. The status must say so, and PostgreSQL must confirm it.

use anyhow::{Context, Result};
use api::health::{Kind, Reason};
use api::requests::RequestState;
use api::{Phase, PoolRole, PostgresCluster, PostgresDatabase, PostgresRole, Size, names};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::ListParams;
use serde::Deserialize;
use serde_json::{Value, json};

use super::patience::{Finding, wait_for};
use super::{durability, rows};
use crate::cluster::{Cluster, merge};
use crate::life::Life;
use crate::life::clients::Clients;
use crate::snapshot::{ClusterSnapshot, MemberPod};
use crate::steps::sql_on;
use crate::world::E2eWorld;

/// The annotations that `status.requests` answers.
const REQUESTS: [&str; 5] = ["switchover", "reclone", "replace-volumes", "restarted-at", "rotate-ca"];
/// The status that each of these conditions must have if it exists.
const CONDITIONS: [(Kind, &str); 10] = [
    (Kind::SpecValid, "True"),
    (Kind::Ready, "True"),
    (Kind::RollOutHalted, "False"),
    (Kind::UpgradeBlocked, "False"),
    (Kind::Progressing, "False"),
    (Kind::Degraded, "False"),
    (Kind::PendingRestart, "False"),
    (Kind::PasswordsDiffer, "False"),
    (Kind::CertificatesValid, "True"),
    (Kind::ProxyReady, "True"),
];
const SERVER_QUERY: &str = "SELECT json_build_object('is_standby', pg_is_in_recovery(), \
    'timeline', (SELECT received_tli FROM pg_stat_wal_receiver WHERE status = 'streaming'), \
    'major', current_setting('server_version_num')::int / 10000, \
    'pending_restart', ARRAY(SELECT name FROM pg_settings WHERE pending_restart), \
    'parameters', (SELECT json_object_agg(lower(name), setting) FROM pg_file_settings WHERE applied))";

#[derive(Debug, Deserialize)]
struct ServerFacts {
    is_standby: bool,
    /// The timeline that the server streams.
    timeline: Option<i64>,
    major: i32,
    pending_restart: Vec<String>,
    parameters: Value,
}

/// Also brings the subscriber into the state that the manifest asks for.
pub(super) async fn wait_until_settled(life: &Life<'_>) -> Result<ClusterSnapshot> {
    let Life { world, clients, .. } = life;
    let cluster = &life.cluster();
    let what = "the cluster becomes as its manifest says";
    let seen = wait_for(what, async || check(world, cluster, clients).await).await?;
    Box::pin(clients.subscriber.follow_manifest(life, &seen)).await?;
    let is_publisher = seen.cluster.as_ref().is_some_and(|it| it.spec.logical_replication.enabled);
    if !is_publisher && clients.subscriber.subscribed().is_some() {
        return wait_for(what, async || check(world, cluster, clients).await).await;
    }
    Ok(seen)
}

async fn check(world: &E2eWorld, cluster: &Cluster, clients: &Clients) -> Result<Finding<ClusterSnapshot>> {
    let seen = cluster.snapshot(world).await?;
    let object = seen.cluster.as_ref().context("the PostgresCluster is missing")?;
    match clients.subscriber.must_drop_slot(&seen) {
        Err(error) => return Ok(Finding::Wrong(format!("{error:#}"))),
        Ok(true) => {
            clients.subscriber.unsubscribe(world, cluster).await?;
            return Ok(Finding::pending("slot", "the status still names the slot that was dropped"));
        }
        Ok(false) => {}
    }
    let spares = object.spec.pools.iter().filter(|pool| !pool.role.is_passive()).map(|pool| pool.instances);
    let electable = usize::try_from(object.spec.instances + spares.sum::<i32>())?;
    let mut lack = lack_in_status(object)
        .or_else(|| seen.deficiency(electable))
        .or_else(|| durability::commits_on_one_node(&seen));
    if lack.is_none() {
        lack = unready_declaration(world, cluster).await?;
    }
    if lack.is_none() {
        let members = seen.pods().map(|member| lack_of_member(world, cluster, &seen, member));
        lack = futures::future::try_join_all(members).await?.into_iter().flatten().next();
    }
    Ok(match lack {
        Some(lack) => Finding::pending(step(&seen), format!("{lack}; {seen}")),
        None => Finding::Reached(seen),
    })
}

/// What changes when a cluster advances. Messages and counters also change when it is stuck.
fn step(seen: &ClusterSnapshot) -> String {
    let ready: Vec<_> = seen.pods().filter(|pod| pod.ready).map(|pod| &pod.uid).collect();
    let status = seen.status().cloned().unwrap_or_default();
    let reasons: Vec<_> = status.operator.conditions.iter().map(|condition| &condition.reason).collect();
    let members: Vec<_> =
        status.leader.members.iter().map(|it| (&it.certificates, it.pending_restart)).collect();
    format!(
        "{ready:?} {reasons:?} {members:?} {:?}",
        status.operator.upgrade.as_ref().map(|upgrade| &upgrade.step)
    )
}

fn lack_in_status(object: &PostgresCluster) -> Option<String> {
    let Some(status) =
        object.status.as_ref().filter(|it| it.operator.observed_generation == object.metadata.generation)
    else {
        return Some("the operator has not seen the last edit".to_owned());
    };
    for condition in &status.operator.conditions {
        // Proxies that were removed may drain for five minutes, and need not hold up the next round.
        let is_exempt = condition.reason == Reason::Draining && object.spec.proxy.is_none();
        let differs =
            CONDITIONS.iter().any(|(type_, wanted)| condition.type_ == *type_ && condition.status != *wanted);
        if (differs && !is_exempt) || condition.reason == Reason::Rotating {
            return Some(format!(
                "{}={} {}: {}",
                condition.type_, condition.status, condition.reason, condition.message
            ));
        }
    }
    for name in REQUESTS {
        let Some(value) = object.annotations().get(&format!("{}/{name}", api::GROUP)) else { continue };
        let answer = status.operator.requests.get(name).filter(|answer| answer.value == *value);
        let has_ended = answer.is_some_and(|answer| {
            answer.state == RequestState::Done
                || (answer.state == RequestState::Refused && !answer.message.is_empty())
        });
        if !has_ended {
            return Some(format!("the request {name} has not ended: {answer:?}"));
        }
    }
    (status.operator.phase != Some(Phase::Healthy))
        .then(|| format!("the phase is {:?}", status.operator.phase))
}

async fn unready_declaration(world: &E2eWorld, cluster: &Cluster) -> Result<Option<String>> {
    let all = ListParams::default();
    let roles = world.api::<PostgresRole>(&cluster.namespace).list(&all).await?;
    let databases = world.api::<PostgresDatabase>(&cluster.namespace).list(&all).await?;
    let roles = roles.into_iter().map(|role| (role.name_any(), role.status));
    let databases = databases.into_iter().map(|database| (database.name_any(), database.status));
    Ok(roles.chain(databases).find_map(|(name, status)| {
        let conditions = status.map_or_default(|status| status.conditions);
        let is_ready = conditions.iter().any(|it| it.type_ == Kind::Ready && it.status == "True");
        (!is_ready).then(|| format!("the role or database {name} is not ready: {conditions:?}"))
    }))
}

async fn lack_of_member(
    world: &E2eWorld,
    cluster: &Cluster,
    seen: &ClusterSnapshot,
    member: &MemberPod,
) -> Result<Option<String>> {
    let spec = &seen.cluster.as_ref().context("the PostgresCluster is missing")?.spec;
    let pool = rows::pool_of(cluster, seen, &member.name);
    let facts: ServerFacts =
        serde_json::from_str(&sql_on(world, cluster, &member.name, SERVER_QUERY).await?)?;
    let is_standby = seen.leader() != Some(member.name.as_str());
    // A delayed standby gets its WAL from its agent. Its rows show whether it follows.
    let streams = is_standby && member.pool_role != Some(PoolRole::Delayed);
    let mut wanted = ServerFacts {
        is_standby,
        timeline: seen.status().and_then(|status| status.leader.timeline).filter(|_| streams),
        major: spec.version.unwrap_or(facts.major),
        pending_restart: Vec::new(),
        parameters: json!(spec.postgres.parameters),
    };
    if let Some(pool) = pool {
        merge(&mut wanted.parameters, &json!(pool.parameters));
    }
    if spec.logical_replication.enabled && pool.is_none() {
        wanted.parameters["wal_level"] = json!("logical");
    }
    if let Some(difference) = facts.difference_from(&wanted) {
        return Ok(Some(format!("{} {difference}", member.name)));
    }

    let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
    let claim = json!(claims.get(&names::data_claim(&member.name)).await?);
    let size = &claim["spec"]["resources"]["requests"]["storage"];
    let storage = pool.and_then(|pool| pool.storage.as_ref()).unwrap_or(&spec.storage);
    if bytes(size) < Some(storage.size.as_bytes()) {
        return Ok(Some(format!("the volume of {} has only {size}", member.name)));
    }
    let pod = world.api::<Pod>(&cluster.namespace).get(&member.name).await?.spec.unwrap_or_default();
    let container = json!(pod.containers.iter().find(|container| container.name == names::CONTAINER));
    let resources = json!(pool.and_then(|pool| pool.resources.as_ref()).or(spec.resources.as_ref()));
    Ok(["requests", "limits"].into_iter().find_map(|kind| {
        let memory = &container["resources"][kind]["memory"];
        let differs = bytes(memory) != Some(bytes(&resources[kind]["memory"])?);
        differs.then(|| format!("{} has {memory} of memory in its {kind}", member.name))
    }))
}

fn bytes(quantity: &Value) -> Option<u64> {
    serde_json::from_value::<Size>(quantity.clone()).ok().map(Size::as_bytes)
}

impl ServerFacts {
    fn difference_from(&self, wanted: &Self) -> Option<String> {
        if self.is_standby != wanted.is_standby {
            return Some("has the wrong role".to_owned());
        }
        if wanted.timeline.is_some() && self.timeline != wanted.timeline {
            return Some(format!("streams timeline {:?} instead of {:?}", self.timeline, wanted.timeline));
        }
        if self.major != wanted.major {
            return Some(format!("runs PostgreSQL {}", self.major));
        }
        if self.pending_restart != wanted.pending_restart {
            return Some(format!("needs a restart for {:?}", self.pending_restart));
        }
        wanted.parameters.as_object()?.iter().find_map(|(name, value)| {
            let found = &self.parameters[name.to_lowercase()];
            (setting(found) != setting(value)).then(|| format!("has {name} = {found} instead of {value}"))
        })
    }
}

/// A manifest may write a setting as a number or a boolean.
fn setting(value: &Value) -> String {
    match value.to_string().trim_matches('"') {
        "true" => "on".to_owned(),
        "false" => "off".to_owned(),
        text => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_must_stream_the_timeline_with_the_parameters_of_the_manifest() {
        let facts = |change: &Value| {
            let mut facts = json!({"is_standby": true, "timeline": 3, "major": 17, "pending_restart": [],
                "parameters": {"max_connections": "120"}});
            merge(&mut facts, change);
            serde_json::from_value::<ServerFacts>(facts).unwrap()
        };
        let wanted = facts(&json!({"parameters": {"max_connections": 120}}));
        assert_eq!(facts(&json!({})).difference_from(&wanted), None);
        for change in [
            json!({"timeline": null}),
            json!({"timeline": 2}),
            json!({"is_standby": false}),
            json!({"major": 16}),
            json!({"pending_restart": ["wal_level"]}),
            json!({"parameters": {"max_connections": "100"}}),
        ] {
            assert!(facts(&change).difference_from(&wanted).is_some(), "{change}");
        }
    }

    #[test]
    fn a_status_must_answer_the_last_edit_and_the_last_request() {
        let lack = |change: &Value| {
            let mut object = json!({
                "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
                "metadata": {"generation": 2, "annotations": {"matriarch.dev/restarted-at": "a"}},
                "spec": {"storage": {"size": "1Gi"}},
                "status": {"observedGeneration": 2, "phase": "Healthy", "requests": {
                    "restarted-at": {"value": "a", "state": "Done", "reason": "Completed", "message": ""},
                }},
            });
            merge(&mut object["status"], change);
            lack_in_status(&serde_json::from_value(object).unwrap())
        };
        assert_eq!(lack(&json!({})), None);
        for change in [
            json!({"observedGeneration": 1}),
            json!({"phase": "Degraded"}),
            json!({"requests": {"restarted-at": {"value": "earlier"}}}),
            json!({"requests": {"restarted-at": {"state": "Waiting"}}}),
            json!({"requests": {"restarted-at": {"state": "Refused"}}}),
            json!({"conditions": [{"type": "SpecValid", "status": "False", "reason": "Refused", "message": "",
                "lastTransitionTime": "2026-12-24T15:30:00Z"}]}),
        ] {
            assert!(lack(&change).is_some(), "{change}");
        }
    }
}

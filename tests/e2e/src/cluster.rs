//! A PostgresCluster under test: creates it from an example, changes it, waits for it and deletes it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names;
use api::requests::{Request as _, Switchover};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::snapshot::ClusterSnapshot;
use crate::wait;
use crate::world::{E2eWorld, merge_patch};

/// Timeout from applying a manifest until the cluster is whole. Only a hang takes this long.
pub(crate) const FORM_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout from the end of a fault until the cluster is whole.
pub(crate) const HEAL_TIMEOUT: Duration = Duration::from_secs(180);

/// If a wait or a pause in writes lasts longer than this, the cause is a hang and not a slow machine.
pub(crate) const HANG_LIMIT: Duration = Duration::from_secs(60);

const MANAGER: &str = "matriarch-e2e";

#[derive(Debug, Clone)]
pub(crate) struct Cluster {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// When its manifest was applied.
    pub(crate) applied: Instant,
    pub(crate) write_service: String,
    pub(crate) read_service: String,
}

impl Cluster {
    /// Applies the manifest `examples/<file>`, modified by the merge patch `change`.
    pub(crate) async fn from_example(
        world: &E2eWorld,
        namespace: &str,
        file: &str,
        change: &Value,
    ) -> Result<Self> {
        let path = world.tree.join("examples").join(file);
        let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let mut manifest: Value =
            serde_yaml::from_str(&text).with_context(|| format!("parse {}", path.display()))?;
        merge(&mut manifest, change);
        Self::apply(world, namespace, manifest).await
    }

    /// The volumes are smaller than the example's, so that scenarios soon reach the limits on WAL.
    pub(crate) async fn minimal(world: &E2eWorld, namespace: &str, change: &Value) -> Result<Self> {
        let mut change = change.clone();
        let size = &mut change["spec"]["storage"]["size"];
        if size.is_null() {
            *size = json!("1Gi");
        }
        Self::from_example(world, namespace, "minimal.yaml", &change).await
    }
    pub(crate) async fn apply(world: &E2eWorld, namespace: &str, mut manifest: Value) -> Result<Self> {
        let name = manifest["metadata"]["name"].as_str().context("the manifest has no name")?.to_owned();
        merge(&mut manifest, &json!({"metadata": {"namespace": namespace}}));
        let service = |kind: &str, default: String| {
            manifest["spec"]["services"][kind]["name"].as_str().map_or(default, str::to_owned)
        };
        let cluster = Self {
            namespace: namespace.to_owned(),
            write_service: service("write", names::write_service(&name)),
            read_service: service("read", names::read_service(&name)),
            name,
            applied: Instant::now(),
        };
        clusters(world, namespace)
            .patch(&cluster.name, &PatchParams::apply(MANAGER).force(), &Patch::Apply(&manifest))
            .await
            .with_context(|| format!("apply {}", cluster.name))?;
        Ok(cluster)
    }

    pub(crate) async fn patch(&self, world: &E2eWorld, change: &Value) -> Result<()> {
        let changed = merge_patch(&clusters(world, &self.namespace), &self.name, change).await;
        changed.map(drop).with_context(|| format!("change {} by {change}", self.name))
    }

    /// Sets a PostgreSQL parameter in the spec. `null` removes it.
    pub(crate) async fn set_parameter(
        &self,
        world: &E2eWorld,
        name: &str,
        value: impl Into<Value>,
    ) -> Result<()> {
        self.patch(world, &json!({"spec": {"postgres": {"parameters": {name: value.into()}}}})).await
    }

    /// Requests a switchover to any standby, as a user does.
    pub(crate) async fn request_switchover(&self, world: &E2eWorld) -> Result<()> {
        let epoch = self.snapshot(world).await?.epoch().context("there is no record")?;
        self.patch(world, &Switchover { epoch, to: None }.patch()).await
    }

    pub(crate) async fn delete(&self, world: &E2eWorld) -> Result<()> {
        let deleted = clusters(world, &self.namespace).delete(&self.name, &DeleteParams::default()).await;
        deleted.map(drop).with_context(|| format!("delete {}", self.name))
    }

    /// Deletes the PostgresCluster, and waits until it and its pods are gone, so that the name can be reused.
    pub(crate) async fn delete_and_wait(&self, world: &E2eWorld) -> Result<()> {
        self.delete(world).await?;
        let is_gone = |seen: &ClusterSnapshot| seen.pods().next().is_none() && seen.cluster.is_none();
        self.wait_until(world, "the cluster and its pods are gone", HEAL_TIMEOUT, is_gone).await.map(drop)
    }

    pub(crate) async fn snapshot(&self, world: &E2eWorld) -> Result<ClusterSnapshot> {
        Box::pin(ClusterSnapshot::read(world, &self.namespace, &self.name)).await
    }

    /// Waits until the cluster is whole:
    /// - All members are ready and replicating.
    /// - The record, the `role` label, the write Service and the status name the same primary.
    pub(crate) async fn wait_until_whole(
        &self,
        world: &E2eWorld,
        instances: usize,
        timeout: Duration,
    ) -> Result<ClusterSnapshot> {
        let what = format!("{} whole with {instances} members", self.name);
        self.wait_while(world, &what, timeout, |seen| seen.deficiency(instances)).await
    }

    /// Waits until the record, the `role` label, the write Service and the status name the same primary. Some
    /// members may still be missing.
    pub(crate) async fn wait_until_agreed(&self, world: &E2eWorld) -> Result<ClusterSnapshot> {
        let what = format!("{} agreed on its primary", self.name);
        self.wait_while(world, &what, HEAL_TIMEOUT, ClusterSnapshot::disagreement).await
    }

    pub(crate) async fn wait_until(
        &self,
        world: &E2eWorld,
        what: &str,
        timeout: Duration,
        is_reached: impl Fn(&ClusterSnapshot) -> bool,
    ) -> Result<ClusterSnapshot> {
        self.wait_while(world, what, timeout, |seen| (!is_reached(seen)).then(|| "not yet".to_owned())).await
    }

    /// Waits until `problem` finds nothing. A timeout shows its last finding.
    pub(crate) async fn wait_while(
        &self,
        world: &E2eWorld,
        what: &str,
        timeout: Duration,
        problem: impl Fn(&ClusterSnapshot) -> Option<String>,
    ) -> Result<ClusterSnapshot> {
        wait::until(what, timeout, async || {
            let seen = self.snapshot(world).await?;
            Ok(match problem(&seen) {
                None => Ok(seen),
                Some(why) => Err(format!("{why}: {seen}")),
            })
        })
        .await
    }

    pub(crate) async fn wait_for_condition(
        &self,
        world: &E2eWorld,
        type_: Kind,
        is_expected: impl Fn(&Condition) -> bool,
    ) -> Result<Condition> {
        let is_reached = |seen: &ClusterSnapshot| seen.condition(type_).is_some_and(&is_expected);
        let problem =
            |seen: &ClusterSnapshot| (!is_reached(seen)).then(|| format!("{:?}", seen.condition(type_)));
        let seen = self.wait_while(world, &format!("the expected {type_}"), HEAL_TIMEOUT, problem).await?;
        seen.condition(type_).cloned().context("the condition is missing")
    }

    /// Waits until the condition of this type is missing or not `True`.
    pub(crate) async fn wait_until_cleared(&self, world: &E2eWorld, type_: Kind) -> Result<()> {
        let problem = |seen: &ClusterSnapshot| {
            seen.condition(type_).filter(|it| it.status == "True").map(|it| it.message.clone())
        };
        self.wait_while(world, &format!("{type_} is cleared"), HEAL_TIMEOUT, problem).await.map(drop)
    }

    /// The number of members that can lead, according to the spec.
    pub(crate) async fn electable(&self, world: &E2eWorld) -> Result<usize> {
        let spec = world.api::<api::PostgresCluster>(&self.namespace).get(&self.name).await?.spec;
        let spares = spec.pools.iter().filter(|pool| !pool.role.is_passive()).map(|pool| pool.instances);
        Ok((spec.instances + spares.sum::<i32>()).try_into()?)
    }

    pub(crate) async fn leader(&self, world: &E2eWorld) -> Result<String> {
        Ok(self.snapshot(world).await?.leader().context("the record names no leader")?.to_owned())
    }

    pub(crate) fn write_host(&self) -> String {
        names::service_host(&self.write_service, &self.namespace)
    }

    pub(crate) fn read_host(&self) -> String {
        names::service_host(&self.read_service, &self.namespace)
    }

    pub(crate) fn member_host(&self, pod: &str) -> String {
        names::member_host(&self.name, &self.namespace, pod)
    }

    /// Deletes a member's pod. A grace period of 0 deletes it by force.
    pub(crate) async fn delete_pod(&self, world: &E2eWorld, pod: &str, grace: Option<u32>) -> Result<()> {
        world.delete_pod(&self.namespace, pod, grace).await
    }
}

/// Fetches `/status`, where a member shows its state and its decisions.
pub(crate) async fn status_page(world: &E2eWorld, namespace: &str, pod: &str) -> Result<Value> {
    world.page_in_pod(namespace, pod, names::ports::HTTP, "status").await
}

/// Returns an untyped API for PostgresClusters, so that tests can write values that the Rust type forbids.
pub(crate) fn clusters(world: &E2eWorld, namespace: &str) -> Api<kube::core::DynamicObject> {
    let resource = kube::core::ApiResource::erase::<api::PostgresCluster>(&());
    Api::namespaced_with(world.client.clone(), namespace, &resource)
}

/// Deletes all clusters in a namespace together with their volumes, then force-deletes all pods there.
pub(crate) async fn delete_all(world: &E2eWorld, namespace: &str) -> Result<()> {
    let resources = clusters(world, namespace);
    let list = resources.list(&ListParams::default()).await.context("list clusters")?;
    for cluster in list {
        let Some(name) = cluster.metadata.name else { continue };
        let volumes = json!({"spec": {"deletionPolicy": "Delete"}});
        // Ignore errors, because the cluster may be terminating or gone already.
        let _ = resources.patch(&name, &PatchParams::default(), &Patch::Merge(&volumes)).await;
        let _ = resources.delete(&name, &DeleteParams::default()).await;
    }
    let by_force = DeleteParams::default().grace_period(0);
    let deleted = world.api::<Pod>(namespace).delete_collection(&by_force, &ListParams::default()).await;
    deleted.map(drop).with_context(|| format!("delete the pods of {namespace}"))
}

/// Applies a merge patch (RFC 7386).
pub(crate) fn merge(target: &mut Value, change: &Value) {
    let Value::Object(change) = change else {
        *target = change.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    let Value::Object(target) = target else { return };
    for (key, value) in change {
        if value.is_null() {
            target.remove(key);
        } else {
            merge(target.entry(key.clone()).or_insert(Value::Null), value);
        }
    }
}

/// Prints how long something took. Fails if `took` exceeds `limit`, which indicates a hang.
///
/// If `took` exceeds `target`, adds the period to `world.slow_periods`. The members' logs of that period are
/// then printed after the scenario.
pub(crate) fn report_duration(
    world: &E2eWorld,
    what: &str,
    took: Duration,
    target: Duration,
    limit: Duration,
) -> Result<()> {
    let above = took > target;
    let mark = if above { "  ABOVE TARGET" } else { "" };
    if above {
        let before = took + Duration::from_secs(5);
        let start = Timestamp::now().saturating_sub(before).unwrap_or(Timestamp::MIN);
        world.slow_periods.borrow_mut().push(start..Timestamp::now());
    }
    world.say(format!("{what}: {:.2} s (target {:.1} s){mark}", took.as_secs_f64(), target.as_secs_f64()));
    ensure!(took <= limit, "{what}: {took:?} is more than the limit of {limit:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_patch_adds_replaces_and_removes() {
        let mut value = json!({"a": 1, "b": {"c": 1, "d": 2}});
        merge(&mut value, &json!({"a": null, "b": {"c": 3}, "e": {"f": 1}}));
        assert_eq!(value, json!({"b": {"c": 3, "d": 2}, "e": {"f": 1}}));
    }
}

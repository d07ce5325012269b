//! Reads the state that Patroni writes into Endpoints and pod annotations: the holder of the leader lock, the
//! address for writes, the synchronous standbys, and the status of each member.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::Result;
use api::names::labels;
use k8s_openapi::api::core::v1::{Endpoints, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::Value;

use super::super::objects::WatchedObjects;
use crate::snapshot::{MemberPod, slices_of};
use crate::world::E2eWorld;

/// The value of the label `role` on the primary.
const PRIMARY: &str = "primary";

#[derive(Debug, Clone)]
pub(super) struct PatroniMember {
    pub(super) pod: MemberPod,
    /// The unparsed status annotation.
    pub(super) text: String,
    status: Value,
}

/// The member that holds the leader lock, with its pod and container. A change of any field counts as a
/// change of leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Serving {
    pub(super) leader: String,
    pub(super) uid: String,
    pub(super) container: String,
    /// How often the lock has passed to a member with a different name.
    pub(super) transitions: String,
}

#[derive(Debug, Clone)]
pub(super) struct PatroniState {
    /// The member that holds the leader lock.
    pub(super) leader: Option<String>,
    transitions: String,
    /// The address to which writes are routed. Patroni writes it into the Endpoints that also store the lock.
    /// `None` if those Endpoints list no address or several.
    pub(super) routed: Option<String>,
    /// The synchronous standbys, which are the only members that may be promoted.
    standbys: BTreeSet<String>,
    pub(super) members: Vec<PatroniMember>,
}

impl PatroniState {
    pub(super) async fn read(world: &E2eWorld, namespace: &str, name: &str) -> Result<Self> {
        let (pods, endpoints): (Api<Pod>, Api<Endpoints>) = (world.api(namespace), world.api(namespace));
        let of_members = ListParams::default().labels(&format!("application=patroni,cluster-name={name}"));
        let sync = format!("{name}-sync");
        let (pods, lock, sync) =
            tokio::try_join!(pods.list(&of_members), endpoints.get_opt(name), endpoints.get_opt(&sync))?;
        Ok(Self::of(&pods.items, lock.as_ref(), sync.as_ref()))
    }

    pub(super) fn from_objects(objects: &WatchedObjects, name: &str) -> Self {
        let (lock, sync) = (objects.endpoints(name), objects.endpoints(&format!("{name}-sync")));
        let pods = objects.pods("cluster-name", name);
        Self::of(pods.iter().map(AsRef::as_ref), lock.as_deref(), sync.as_deref())
    }

    fn of<'a>(
        pods: impl IntoIterator<Item = &'a Pod>,
        lock: Option<&Endpoints>,
        sync: Option<&Endpoints>,
    ) -> Self {
        let annotation = |object: Option<&Endpoints>, key: &str| {
            object.and_then(|object| object.annotations().get(key).cloned()).filter(|text| !text.is_empty())
        };
        let subsets = lock.and_then(|lock| lock.subsets.clone()).unwrap_or_default();
        let mut addresses = subsets.into_iter().flat_map(|subset| subset.addresses.unwrap_or_default());
        let (first, second) = (addresses.next(), addresses.next());
        let standbys = annotation(sync, "sync_standby").unwrap_or_default();
        Self {
            leader: annotation(lock, "leader"),
            transitions: annotation(lock, "transitions").unwrap_or_default(),
            routed: first.filter(|_| second.is_none()).map(|address| address.ip),
            standbys: standbys.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect(),
            members: pods.into_iter().map(PatroniMember::from).collect(),
        }
    }

    pub(super) fn primary(&self) -> Option<&PatroniMember> {
        let leader = self.leader.as_ref()?;
        self.members.iter().find(|member| member.pod.name == *leader)
    }

    /// Returns `None` if the lock is free, or if its holder has no pod or container.
    pub(super) fn serving(&self) -> Option<Serving> {
        let primary = self.primary()?;
        Some(Serving {
            leader: primary.pod.name.clone(),
            uid: primary.pod.uid.clone(),
            container: primary.pod.container.clone()?,
            transitions: self.transitions.clone(),
        })
    }

    /// Returns the role label of each pod, translated to Matriarch's values.
    pub(super) fn roles(&self) -> BTreeMap<String, String> {
        let role = |member: &PatroniMember| match member.pod.role.as_deref() {
            Some(PRIMARY) => labels::ROLE_MASTER.to_owned(),
            other => other.unwrap_or("-").to_owned(),
        };
        self.members.iter().map(|member| (member.pod.name.clone(), role(member))).collect()
    }

    /// Describes why the cluster is not whole (fully healthy), or returns `None`. A cluster is whole if:
    /// - the primary holds the lock, and the write Service (whose addresses are `route`) points to it;
    /// - there are `member_count` members, and all are ready;
    /// - all standbys stream synchronously on the primary's timeline.
    pub(super) fn deficiency(&self, member_count: usize, route: &[String]) -> Option<String> {
        let Some(primary) = self.primary() else { return Some("nobody holds the lock".to_owned()) };
        if !primary.is_primary() {
            return Some(format!("{} holds the lock and is no primary", primary.pod.name));
        }
        if self.routed.is_none() || self.routed != primary.pod.ip {
            return Some(format!("the lock leads to {:?}", self.routed));
        }
        if route.iter().map(Some).collect::<Vec<_>>() != [primary.pod.ip.as_ref()] {
            return Some(format!("the Service leads to {route:?}"));
        }
        if self.members.len() != member_count {
            return Some(format!("{} pods, wanted {member_count}", self.members.len()));
        }
        if let Some(member) = self.members.iter().find(|member| !member.pod.ready || member.pod.terminating) {
            return Some(format!("{} is not ready or terminating", member.pod.name));
        }
        let others = || self.members.iter().filter(|member| member.pod.name != primary.pod.name);
        if let Some(member) = others().find(|member| !member.streams(primary)) {
            return Some(format!("{} does not stream", member.pod.name));
        }
        if let Some(member) = others().find(|member| !self.standbys.contains(&member.pod.name)) {
            return Some(format!("{} does not count for commits", member.pod.name));
        }
        None
    }
}

impl PatroniMember {
    fn field(&self, key: &str) -> Option<&str> {
        self.status.get(key)?.as_str()
    }

    pub(super) fn is_primary(&self) -> bool {
        self.field("state") == Some("running")
            && self.field("role") == Some(PRIMARY)
            && self.pod.role.as_deref() == Some(PRIMARY)
    }

    fn streams(&self, primary: &Self) -> bool {
        self.field("state") == Some("running")
            && self.field("replication_state") == Some("streaming")
            && self.status.get("timeline").is_some()
            && self.status.get("timeline") == primary.status.get("timeline")
            && self.pod.role.as_deref() == Some(labels::ROLE_REPLICA)
    }
}

impl From<&Pod> for PatroniMember {
    fn from(pod: &Pod) -> Self {
        let text = pod.annotations().get("status").cloned().unwrap_or_default();
        Self { pod: MemberPod::from(pod), status: serde_json::from_str(&text).unwrap_or_default(), text }
    }
}

impl fmt::Display for PatroniState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for member in &self.members {
            let pod = &member.pod;
            write!(
                f,
                "{}[{} {} {}{} restarts {} says {} {} timeline {} {}] ",
                pod.name,
                pod.role.as_deref().unwrap_or("-"),
                pod.node.as_deref().unwrap_or("-"),
                if pod.ready { "ready" } else { "not ready" },
                pod.waiting.as_deref().map_or_default(|text| format!(" {text}")),
                pod.restarts,
                member.field("state").unwrap_or("-"),
                member.field("role").unwrap_or("-"),
                member.status.get("timeline").unwrap_or(&Value::Null),
                member.field("replication_state").unwrap_or("-"),
            )?;
        }
        let leader = self.leader.as_deref().unwrap_or("-");
        write!(f, "lock[{leader} {:?}] synchronous{:?}", self.routed, self.standbys)
    }
}

/// Returns the addresses to which nodes route a Service's connections. The addresses come from the Service's
/// EndpointSlices, which Kubernetes copies from the Endpoints that store Patroni's leader lock.
pub(super) async fn route(world: &E2eWorld, namespace: &str, service: &str) -> Result<Vec<String>> {
    let slices = slices_of(world, namespace, service).await?;
    let endpoints = slices.into_iter().flat_map(|slice| slice.endpoints.unwrap_or_default());
    Ok(endpoints.flat_map(|endpoint| endpoint.addresses).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(name: &str, ip: &str, role: &str, status: &Value) -> Pod {
        serde_json::from_value(json!({
            "metadata": {"name": name, "uid": name, "labels": {"role": role}, "annotations": {"status": status.to_string()}},
            "spec": {"containers": [{"name": "postgres"}], "nodeName": "node1"},
            "status": {"podIP": ip, "conditions": [{"type": "Ready", "status": "True"}],
                       "containerStatuses": [{"name": "postgres", "containerID": "containerd://1", "image": "", "imageID": "",
                                              "ready": true, "restartCount": 0}]},
        }))
        .unwrap()
    }

    fn endpoints(annotations: &Value, ip: &str) -> Endpoints {
        serde_json::from_value(json!({
            "metadata": {"annotations": annotations}, "subsets": [{"addresses": [{"ip": ip}]}],
        }))
        .unwrap()
    }

    fn three_pods(timeline: u32) -> Vec<Pod> {
        let streaming = |timeline: u32| {
            json!({"state": "running", "role": "replica", "replication_state": "streaming",
                "timeline": timeline})
        };
        let primary = json!({"state": "running", "role": "primary", "timeline": 2});
        vec![
            pod("pg-0", "10.0.0.1", "primary", &primary),
            pod("pg-1", "10.0.0.2", "replica", &streaming(timeline)),
            pod("pg-2", "10.0.0.3", "replica", &streaming(2)),
        ]
    }

    #[test]
    fn whole_needs_the_lock_the_route_and_every_standby() {
        let lock = endpoints(&json!({"leader": "pg-0", "transitions": "3"}), "10.0.0.1");
        let sync = endpoints(&json!({"leader": "pg-0", "sync_standby": "pg-1,pg-2", "quorum": "1"}), "");
        let route = ["10.0.0.1".to_owned()];
        let whole = PatroniState::of(&three_pods(2), Some(&lock), Some(&sync));
        assert_eq!(whole.deficiency(3, &route), None);
        assert_eq!(whole.roles()["pg-0"], "master");
        assert!(whole.deficiency(4, &route).is_some());
        assert!(whole.deficiency(3, &["10.0.0.9".to_owned()]).is_some());
        for (timeline, lock, sync) in
            [(2, None, Some(&sync)), (2, Some(&lock), None), (1, Some(&lock), Some(&sync))]
        {
            let state = PatroniState::of(&three_pods(timeline), lock, sync);
            assert!(state.deficiency(3, &route).is_some(), "{state}");
        }
        let away = endpoints(&json!({"leader": "pg-9"}), "10.0.0.1");
        assert_eq!(PatroniState::of(&three_pods(2), Some(&away), Some(&sync)).serving(), None);
    }
}

//! Simulates the kubelets and agents of one cluster. The fake kubelets give pods addresses and mark them
//! ready. The fake agents choose a leader, write the record and the EndpointSlices, and obey the operator.
//!
//! The simulation is deterministic, so the same writes by the operator always lead to the same state. The
//! leader changes only when the operator requests a switchover. A missing leader pod causes no failover.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use api::settings::MemberSettings;
use api::{PostgresCluster, names};
use ha::{
    Boot, Electorate, Epoch, HistoryEntry, Incarnation, LeaderId, MemberId, MemberName, Phase, Record,
    Timeline,
};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use kubernetes::FieldManager;
use kubernetes::endpoint_slices::{EndpointTarget, IpFamily, SliceRoute, Slices};
use kubernetes::pods::PodFacts;
use kubernetes::record::{RecordRead, RecordSnapshot};
use serde_json::json;
use tokio::task::JoinHandle;

use crate::world::{OperatorWorld, POD};

const STEP_INTERVAL: Duration = Duration::from_millis(150);
/// An image whose name contains this string cannot be pulled.
pub const MISSING_IMAGE: &str = "no-such";
/// The scheduler's message for a pod that fits no node.
pub const NO_NODE: &str = "0/3 nodes are available: 3 node(s) didn't match Pod's node affinity/selector.";

pub struct FakeAgents(JoinHandle<()>);

impl Drop for FakeAgents {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl FakeAgents {
    pub fn start(world: &OperatorWorld, name: &str) -> Self {
        let (world, name) = (world.clone(), name.to_owned());
        Self(tokio::spawn(async move {
            loop {
                // A step may end early, for example on a write conflict. That is harmless, because the next
                // step reads all objects again.
                let _ = Box::pin(take_turn(&world, &name)).await;
                tokio::time::sleep(STEP_INTERVAL).await;
            }
        }))
    }
}

/// Runs one step of the simulation. `None` if the step ends early, for example after a write of the record.
pub async fn take_turn(world: &OperatorWorld, name: &str) -> Option<()> {
    let set = world.calls.get::<StatefulSet>(&world.namespace, &names::stateful_set(name)).await.ok()??;
    let cluster = world.calls.get::<PostgresCluster>(&world.namespace, name).await.ok()??;
    if set.metadata.deletion_timestamp.is_some() || cluster.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let pods = world.pods(name).await;
    for pod in &pods {
        play_kubelet(world, pod).await;
    }
    let settings = world.calls.get::<ConfigMap>(&world.namespace, &names::settings(name)).await.ok()??;
    let settings = MemberSettings::from_json(settings.data.as_ref()?.get(names::SETTINGS_KEY)?).ok()?;
    let is_passive =
        |pod: &str| settings.member(pod).is_some_and(|plan| !plan.electable && !plan.serves_reads);
    let ready: Vec<PodFacts> = pods
        .iter()
        .filter_map(PodFacts::of)
        .filter(|pod| {
            pod.ready == Some(true)
                && !pod.terminating
                && settings.members.contains_key(&pod.name)
                && !is_passive(&pod.name)
        })
        .collect();
    let RecordRead::Known(there) = world.record(name).await else { return None };
    let record = next_record(name, there.record(), &ready, &settings)?;
    if record != *there.record() {
        world.records(name).swap(&there, &record).await;
        return None;
    }
    publish(world, &cluster, &settings, &there, &ready).await;
    let leader = record.leader.as_ref()?.name.0.clone();
    let status = cluster.status.unwrap_or_default();
    let epoch = i64::try_from(record.epoch.0).ok();
    let has_reported = |name: &String| {
        let there = status.leader.members.iter().find(|member| member.name == *name);
        there.is_some_and(|member| member.observed_generation == Some(settings.generation))
    };
    if (status.leader.master.as_ref(), status.leader.epoch) != (Some(&leader), epoch)
        || !settings.members.keys().all(has_reported)
    {
        let parameters = |name: &String| json!({"name": name, "pendingRestart": false, "observedGeneration": settings.generation});
        let members: Vec<_> = settings.members.keys().map(parameters).collect();
        let own =
            json!({"master": leader, "epoch": epoch, "timeline": record.timeline.0, "members": members});
        let of = world.cluster(name).await;
        world.calls.apply_status(FieldManager::AGENT_STATUS, &of, &own).await.ok()?;
    }
    Some(())
}

/// Does the work of the kubelet: gives a pod its address, and reports whether its image could be pulled.
pub async fn play_kubelet(world: &OperatorWorld, pod: &Pod) {
    let facts = PodFacts::of(pod).unwrap();
    let container = &pod.spec.as_ref().unwrap().containers[0];
    let image = container.image.clone().unwrap_or_default();
    let bad = image.contains(MISSING_IMAGE);
    if pod.metadata.deletion_timestamp.is_some() || facts.ready == Some(!bad) {
        return;
    }
    if !has_node(world, pod).await {
        let condition =
            json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": NO_NODE});
        let status = json!({"phase": "Pending", "conditions": [condition]});
        let _ = world.merge_status(&POD, &facts.name, &status).await;
        return;
    }
    let address = address(&facts.uid);
    let waiting = json!({"waiting": {"reason": "ErrImagePull", "message": "not found"}});
    let running = json!({"running": {}});
    let status = json!({
        "phase": if bad { "Pending" } else { "Running" },
        "podIP": address, "podIPs": [{"ip": address}],
        "conditions": [{"type": "Ready", "status": if bad { "False" } else { "True" }}],
        "containerStatuses": [{"name": container.name, "image": image, "imageID": "", "ready": !bad,
            "restartCount": 0, "state": if bad { waiting } else { running }}],
    });
    let _ = world.merge_status(&POD, &facts.name, &status).await;
}

/// Simulates the scheduler. A pod with a node selector needs a matching Node; any other pod always fits.
async fn has_node(world: &OperatorWorld, pod: &Pod) -> bool {
    let Some(selector) = pod.spec.as_ref().and_then(|spec| spec.node_selector.as_ref()) else { return true };
    let labels: Vec<String> = selector.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let nodes = Api::<Node>::all(world.calls.client().clone());
    let fitting = nodes.list(&ListParams::default().labels(&labels.join(","))).await;
    fitting.is_ok_and(|fitting| !fitting.items.is_empty())
}

/// Derives a pod's address from a hash of its UID, so that pods get different addresses.
///
/// The operator connects to its members, and EndpointSlices refuse loopback addresses. So these are multicast
/// addresses, for which the kernel refuses a TCP connection at once, without sending a packet.
pub fn address(uid: &str) -> Ipv4Addr {
    let bits =
        uid.bytes().fold(0xcbf2_9ce4_u32, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    Ipv4Addr::from(0xef00_0000 | (bits & 0x00ff_ffff))
}

fn member(name: &str) -> MemberId {
    let incarnation = Incarnation(u64::from(MemberName(name.to_owned()).ordinal()) + 1);
    MemberId { name: MemberName(name.to_owned()), incarnation }
}

/// Returns the desired record, which may equal the current one, or `None` if no ready pod may lead.
fn next_record(
    cluster: &str,
    record: &Record,
    ready: &[PodFacts],
    settings: &MemberSettings,
) -> Option<Record> {
    let away = &settings.handover_away;
    let pod_of = |name: &str| ready.iter().find(|pod| pod.name == name);
    let leads = record.leader.as_ref().map_or_else(|| names::pod(cluster, 0), |leader| leader.name.0.clone());
    let successor = || ready.iter().find(|pod| !away.contains(&pod.name) && pod.name != leads);
    let request = settings.switchover.as_ref().filter(|it| it.epoch == record.epoch.0 && !settings.paused);
    let requested = request.and_then(|request| request.to.as_deref().map_or_else(successor, pod_of));
    let leader = match pod_of(&leads) {
        Some(_) if requested.is_some() => requested,
        Some(_) if away.contains(&leads) => successor().or(pod_of(&leads)),
        Some(pod) => Some(pod),
        // Wait for the leader's pod to return, unless the operator requests a switchover.
        None if away.contains(&leads) => successor(),
        None => None,
    }?;
    let mut next = record.clone();
    if requested.is_some() {
        next.switched_over =
            Some(ha::SwitchedOver { epoch: record.epoch, to: MemberName(leader.name.clone()) });
    }
    if record.leader.as_ref().map(|leader| &leader.pod_uid) != Some(&leader.uid) {
        next.epoch = Epoch(record.epoch.0 + 1);
        next.timeline = Timeline(record.timeline.0 + 1);
        next.phase = Phase::Running;
        next.system_identifier = Some(7_000_000_000_000_000_001);
        next.fence_xid = Some(1000);
        next.history.push(HistoryEntry {
            epoch: next.epoch,
            timeline: next.timeline,
            fork_lsn: None,
            parent: None,
        });
        next.history_count += 1;
        next.leader = Some(LeaderId {
            name: MemberName(leader.name.clone()),
            pod_uid: leader.uid.clone(),
            boot: Boot(1),
            incarnation: member(&leader.name).incarnation,
            node: "node-a".to_owned(),
            stopped: false,
        });
    }
    let standbys: BTreeSet<MemberId> =
        ready.iter().filter(|pod| !away.contains(&pod.name)).map(|pod| member(&pod.name)).collect();
    next.electorates = vec![Electorate::new(member(&leader.name), standbys, settings.durability.acks)];
    Some(next)
}

/// Points the write Service's EndpointSlice at the leader, and the read Service's at the standbys.
async fn publish(
    world: &OperatorWorld,
    cluster: &PostgresCluster,
    settings: &MemberSettings,
    there: &RecordSnapshot,
    ready: &[PodFacts],
) {
    let Some(leader) = &there.record().leader else { return };
    let slices = Slices::new(world.calls.clone(), FieldManager::AGENT);
    for (service, leads) in [(&settings.services.write, true), (&settings.services.read, false)] {
        let chosen = ready.iter().filter(|pod| (pod.uid == leader.pod_uid) == leads);
        let targets: Vec<EndpointTarget> = chosen.map(target).collect();
        let route = route(cluster, service);
        let _ = slices.publish(&route, IpFamily::V4, there.record().epoch, Boot(1), &targets).await;
    }
}

pub fn target(pod: &PodFacts) -> EndpointTarget {
    EndpointTarget {
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
        addresses: pod.addresses.clone(),
        node: "node-a".to_owned(),
        zone: None,
    }
}

pub fn route(cluster: &PostgresCluster, service: &str) -> SliceRoute {
    SliceRoute {
        namespace: cluster.namespace().unwrap(),
        service: service.to_owned(),
        port_name: names::ports::POSTGRES_NAME.to_owned(),
        port: names::ports::POSTGRES,
        owner: OwnerReference {
            api_version: "matriarch.dev/v1alpha1".to_owned(),
            kind: "PostgresCluster".to_owned(),
            name: cluster.name_any(),
            uid: cluster.uid().unwrap(),
            controller: Some(true),
            block_owner_deletion: None,
        },
        labels: names::labels::of_cluster(&cluster.name_any()),
    }
}

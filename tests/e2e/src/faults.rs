//! Causes faults and ends them. If you add a fault, also add the code that ends it to [`end_all`].
//!
//! Most faults are noted in [`ActiveFaults`] before they are caused, so that `end_all` also ends a fault that
//! was only partly caused. Processes are identified by container and command line, because PIDs are reused.

mod clock;
pub(crate) mod delay_line;
mod disk;
mod fault;
mod links;
mod objects;
mod operator;
mod processes;
mod requested_changes;
mod victim;
mod volumes;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::names::labels;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, EvictParams};
use serde_json::json;

use crate::cluster::Cluster;
use crate::snapshot::MemberPod;
use crate::world::{E2eWorld, merge_patch};
use links::{Direction, Unreachable};

pub(crate) use disk::{MemberDisk, pin_claim};
pub(crate) use fault::{Expected, Fault, FaultSequence};
pub(crate) use links::{block_store, silence_dns};
pub(crate) use operator::crash_operator;
pub(crate) use processes::{exec, exec_within, kill_container};
pub(crate) use victim::{OperatorDeployment, Victim};
pub(crate) use volumes::SmallDisk;

/// The faults that [`end_all`] must end.
#[derive(Debug, Clone, Default)]
pub(crate) struct ActiveFaults {
    cut_nodes: BTreeSet<String>,
    nodes_without_power: BTreeSet<String>,
    cordoned_nodes: BTreeSet<String>,
    filtered_nodes: BTreeSet<String>,
    /// The node and ID of each container with processes that got SIGSTOP.
    stopped_containers: BTreeSet<(String, String)>,
    /// The node and ID of each container that is frozen with the cgroup freezer.
    frozen_containers: BTreeSet<(String, String)>,
    /// The node and ID of each container with a small CPU quota.
    starved_containers: BTreeSet<(String, String)>,
    stopped_kubelets: BTreeSet<String>,
    /// Nodes whose pods are all frozen with the cgroup freezer.
    frozen_nodes: BTreeSet<String>,
    slow_nodes: BTreeSet<String>,
    /// The PersistentVolumes that hang or are slow.
    hindered_volumes: BTreeSet<String>,
    /// The namespace and name of each claim that a finalizer keeps while its volume hangs.
    pinned_claims: BTreeSet<(String, String)>,
    /// The namespaces whose S3 server is blocked.
    blocked_stores: BTreeSet<String>,
    nodes_with_failed_volumes: BTreeSet<String>,
    /// The namespace and name of each Lease whose record was edited.
    edited_records: BTreeSet<(String, String)>,
    /// The namespace, name and original replica count of the operator's Deployment, if it is scaled to 0.
    scaled_down: Option<(String, String, i32)>,
    requested_changes: BTreeSet<requested_changes::RequestedChange>,
    /// The namespace and name of each pod whose clock was stepped.
    stepped_clocks: BTreeSet<(String, String)>,
    /// For each broken control plane component: the rig command that repairs it, and the component's name.
    broken_control_plane: BTreeSet<(&'static str, &'static str)>,
}

impl ActiveFaults {
    /// Whether the API server or etcd is frozen or killed.
    pub(crate) fn stops_api(&self) -> bool {
        self.broken_control_plane.iter().any(|(repair, _)| *repair != "calm")
    }

    /// Whether a client on this node may time out although the cluster accepts writes.
    pub(crate) fn hinders_client_on(&self, node: &str) -> bool {
        let nodes = [&self.cut_nodes, &self.filtered_nodes, &self.frozen_nodes, &self.nodes_without_power];
        nodes.iter().any(|it| it.contains(node)) || !self.starved_containers.is_empty()
    }
}

impl Fault {
    pub(crate) async fn inject(self, world: &E2eWorld, cluster: &Cluster, primary: &MemberPod) -> Result<()> {
        let mut victim = Victim::of(cluster, primary)?;
        if self.concerns_operator() {
            victim.operator = Some(OperatorDeployment::find(world).await?);
        }
        if self.without_operator() {
            without_operator(world, &victim).await?;
        }
        match self {
            Self::Switchover => cluster.request_switchover(world).await,
            _ => self.inject_into(world, &victim).await,
        }
    }

    /// Causes the fault. Operator faults apply to `victim.operator`.
    ///
    /// The caller must request a `Switchover` itself. The failover benchmark uses this function for both
    /// Matriarch and Patroni, and each has its own way to request one.
    pub(crate) async fn inject_into(self, world: &E2eWorld, victim: &Victim) -> Result<()> {
        match self {
            Self::Switchover => Ok(()),
            Self::Postmaster => processes::signal_postmaster(world, victim, "KILL").await,
            Self::Backend => processes::kill_one(world, victim, "postgres:*' app app '*").await,
            Self::Checkpointer => processes::kill_one(world, victim, "postgres:*checkpointer*").await,
            Self::Walsender => processes::kill_one(world, victim, "postgres:*walsender*").await,
            Self::StandbyStartup => {
                processes::kill_one(world, &victim.standby(world).await?, "postgres:*startup*").await
            }
            Self::StandbyWalreceiver => {
                processes::kill_one(world, &victim.standby(world).await?, "postgres:*walreceiver*").await
            }
            Self::Container => kill_container(world, &victim.node, &victim.container_id, 3).await,
            Self::Shim => processes::kill_shim(world, victim).await,
            Self::Delete | Self::DeleteOperatorDown => {
                world.delete_pod(&victim.namespace, &victim.pod, None).await
            }
            Self::DeleteByForce => world.delete_pod(&victim.namespace, &victim.pod, Some(0)).await,
            Self::Drain => {
                cordon(world, &victim.node).await?;
                let pods: Api<Pod> = world.api(&victim.namespace);
                let evicted = pods.evict(&victim.pod, &EvictParams::default()).await;
                evicted.map(drop).with_context(|| format!("evict {}", victim.pod))
            }
            Self::NodePower => {
                world.active_faults.borrow_mut().nodes_without_power.insert(victim.node.clone());
                world.rig(&["node", "kill", &victim.node]).await.map(drop)
            }
            Self::NodeNetwork => cut(world, &victim.node).await,
            Self::NodeDeaf | Self::NodeMute => {
                world.active_faults.borrow_mut().filtered_nodes.insert(victim.node.clone());
                let lost = if self == Self::NodeDeaf { Direction::In } else { Direction::Out };
                links::drop_packets(world, &victim.node, lost).await
            }
            Self::CutFromPeers | Self::CutFromApi => {
                world.active_faults.borrow_mut().filtered_nodes.insert(victim.node.clone());
                let hosts =
                    if self == Self::CutFromApi { Unreachable::ApiServer } else { Unreachable::OtherNodes };
                links::cut_from(world, &victim.node, hosts).await
            }
            Self::AgentFrozen => stop_processes(world, victim, &victim.agent).await,
            Self::AgentKilled => processes::kill_one(world, victim, &victim.agent).await,
            Self::AgentPaused => {
                stop_processes(world, victim, &victim.agent).await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
                processes::resume(world, &victim.node, &victim.container_id).await
            }
            Self::KubeletFrozen => stop_kubelet(world, &victim.node).await,
            // `end_all` has nothing to undo here, because the node restarts the kubelet by itself.
            Self::KubeletKilled => processes::signal_kubelet(world, &victim.node, "KILL").await,
            Self::SupervisorFrozen => stop_processes(world, victim, &victim.supervisor).await,
            Self::PostmasterFrozen => {
                note_stopped(world, victim);
                processes::signal_postmaster(world, victim, "STOP").await
            }
            Self::PodFrozen => freeze(world, victim).await,
            Self::StandbyFrozen => freeze(world, &victim.standby(world).await?).await,
            Self::SupervisorKilled => processes::kill_one(world, victim, &victim.supervisor).await,
            Self::NodeFrozen => {
                stop_kubelet(world, &victim.node).await?;
                world.active_faults.borrow_mut().frozen_nodes.insert(victim.node.clone());
                world.rig(&["node", "freeze", &victim.node]).await.map(drop)
            }
            Self::VolumeHung => MemberDisk::of(world, victim).await?.hang(world).await,
            Self::VolumeLost => volumes::erase(world, victim).await,
            Self::StandbyVolumeLost => volumes::erase(world, &victim.standby(world).await?).await,
            Self::SlowLink => {
                world.active_faults.borrow_mut().slow_nodes.insert(victim.node.clone());
                links::slow_down(world, &victim.node).await
            }
            _ => self.inject_outside_member(world, victim).await,
        }
    }

    /// Continues `inject_into`, mostly with faults of the control plane and of Kubernetes objects.
    async fn inject_outside_member(self, world: &E2eWorld, victim: &Victim) -> Result<()> {
        match self {
            Self::ApiDown => stop_api(world).await,
            Self::ApiKilled => break_control(world, "kill", "start", "apiserver").await,
            Self::ApiSlow => break_control(world, "slow", "calm", "apiserver").await,
            Self::ApiFailing => break_control(world, "fail", "calm", "apiserver").await,
            Self::EtcdFrozen => break_control(world, "stop", "cont", "etcd").await,
            Self::EtcdKilled => break_control(world, "kill", "start", "etcd").await,
            Self::StandbyBehind => {
                stop_processes(world, &victim.standby(world).await?, "postgres:*walreceiver*").await
            }
            Self::ClockForward | Self::ClockBack => {
                let pod = (victim.namespace.clone(), victim.pod.clone());
                world.active_faults.borrow_mut().stepped_clocks.insert(pod);
                let hours = if self == Self::ClockForward { 1 } else { -1 };
                clock::step(world, victim, hours * 3600).await
            }
            Self::Cordon => cordon(world, &victim.node).await,
            Self::RollingRestart => {
                let asked = requested_changes::restart_all(world, victim).await?;
                world.active_faults.borrow_mut().requested_changes.insert(asked);
                Ok(())
            }
            Self::MemberAdded => {
                let asked = requested_changes::add_member(world, victim).await?;
                world.active_faults.borrow_mut().requested_changes.insert(asked);
                Ok(())
            }
            Self::AuthorityReplaced => requested_changes::replace_authority(world, victim).await,
            Self::LabelRemoved => objects::set_label(world, victim, None).await,
            Self::LabelEdited => objects::set_label(world, victim, Some(labels::ROLE_REPLICA)).await,
            Self::ServiceEdited => objects::add_selector(world, victim).await,
            Self::SliceDeleted => objects::delete_slice(world, victim).await,
            Self::SliceEdited => objects::edit_slice(world, victim).await,
            Self::RecordDeleted => {
                objects::delete_record(world, &victim.namespace, &victim.objects()?.lease).await
            }
            Self::RecordEdited => {
                let key = (victim.namespace.clone(), victim.objects()?.lease.clone());
                world.active_faults.borrow_mut().edited_records.insert(key);
                objects::edit_record(world, &victim.namespace, &victim.objects()?.lease).await
            }
            Self::OperatorDown => without_operator(world, victim).await,
            Self::OperatorKilled => {
                let deployment = victim.operator.as_ref().context("the system has no operator")?;
                operator::kill(world, &deployment.program).await
            }
            _ => bail!("the fault {} is not implemented", self.name()),
        }
    }
}

/// Freezes every process in the victim's PostgreSQL container with the cgroup freezer.
pub(crate) async fn freeze(world: &E2eWorld, victim: &Victim) -> Result<()> {
    let key = (victim.node.clone(), victim.container_id.clone());
    world.active_faults.borrow_mut().frozen_containers.insert(key);
    processes::freeze(world, &victim.node, &victim.container_id, true).await
}

/// Freezes a container for some time, without ending the other faults.
pub(crate) async fn stall(world: &E2eWorld, node: &str, container_id: &str, time: Duration) -> Result<()> {
    world.active_faults.borrow_mut().frozen_containers.insert((node.to_owned(), container_id.to_owned()));
    processes::freeze(world, node, container_id, true).await?;
    tokio::time::sleep(time).await;
    processes::freeze(world, node, container_id, false).await
}

pub(crate) async fn starve(world: &E2eWorld, node: &str, container_id: &str) -> Result<()> {
    world.active_faults.borrow_mut().starved_containers.insert((node.to_owned(), container_id.to_owned()));
    processes::starve(world, node, container_id, true).await
}

/// Pods get each answer of the API server three seconds late.
pub(crate) async fn delay_api(world: &E2eWorld) -> Result<()> {
    break_control(world, "slower", "calm", "apiserver").await
}

async fn stop_kubelet(world: &E2eWorld, node: &str) -> Result<()> {
    world.active_faults.borrow_mut().stopped_kubelets.insert(node.to_owned());
    processes::signal_kubelet(world, node, "STOP").await
}

async fn break_control(world: &E2eWorld, how: &str, repair: &'static str, part: &'static str) -> Result<()> {
    world.active_faults.borrow_mut().broken_control_plane.insert((repair, part));
    world.rig(&["control", how, part]).await.map(drop)
}

/// If `victim.operator` is set, scales that Deployment to 0 and waits until its pods are gone.
pub(crate) async fn without_operator(world: &E2eWorld, victim: &Victim) -> Result<()> {
    let Some(deployment) = &victim.operator else { return Ok(()) };
    let (namespace, name) = (deployment.namespace.clone(), deployment.name.clone());
    let replicas = operator::replicas(world, &namespace, &name).await?;
    // If the Deployment is already scaled down, keep the replica count noted earlier: `end_all` restores it.
    world.active_faults.borrow_mut().scaled_down.get_or_insert((namespace.clone(), name.clone(), replicas));
    operator::scale(world, &namespace, &name, 0).await
}

async fn stop_processes(world: &E2eWorld, victim: &Victim, pattern: &str) -> Result<()> {
    note_stopped(world, victim);
    processes::stop(world, victim, pattern).await
}

fn note_stopped(world: &E2eWorld, victim: &Victim) {
    let key = (victim.node.clone(), victim.container_id.clone());
    world.active_faults.borrow_mut().stopped_containers.insert(key);
}

/// Stops the WAL replay of one standby. The standby keeps receiving WAL, and builds up a backlog.
pub(crate) async fn stop_replay(world: &E2eWorld, primary: &Victim) -> Result<()> {
    stop_processes(world, &primary.standby(world).await?, "postgres:*startup*").await
}

/// Keeps the primary's WAL from all standbys, which stay connected for a few seconds.
pub(crate) async fn stop_streaming(world: &E2eWorld, primary: &Victim) -> Result<()> {
    stop_processes(world, primary, "postgres:*walsender*").await
}

/// Holds up every clone from this member, because a clone begins with a checkpoint.
pub(crate) async fn stop_checkpoints(world: &E2eWorld, victim: &Victim) -> Result<()> {
    stop_processes(world, victim, "postgres:*checkpointer*").await
}

pub(crate) async fn cut(world: &E2eWorld, node: &str) -> Result<()> {
    world.active_faults.borrow_mut().cut_nodes.insert(node.to_owned());
    world.rig(&["node", "cut", node]).await.map(drop)
}

/// Unlike [`Fault::NodePower`], this drops what each [`MemberDisk`] of the node has not flushed.
pub(crate) async fn cut_power(world: &E2eWorld, node: &str) -> Result<()> {
    world.active_faults.borrow_mut().nodes_without_power.insert(node.to_owned());
    world.rig(&["node", "power-cut", node]).await.map(drop)
}

/// Starts the control plane from the snapshot of `rig etcd save`. `options` are those of `rig etcd restore`.
pub(crate) async fn restore_etcd(world: &E2eWorld, options: &[&str]) -> Result<()> {
    let repair = ("start", "etcd");
    world.active_faults.borrow_mut().broken_control_plane.insert(repair);
    world.rig(&[&["etcd", "restore"], options].concat()).await?;
    world.active_faults.borrow_mut().broken_control_plane.remove(&repair);
    Ok(())
}

/// Powers one node on again, without ending the other faults.
pub(crate) async fn boot(world: &E2eWorld, node: &str) -> Result<()> {
    world.rig(&["node", "start", node]).await?;
    world.active_faults.borrow_mut().nodes_without_power.remove(node);
    Ok(())
}

pub(crate) async fn cordon_all(world: &E2eWorld) -> Result<()> {
    for node in world.nodes().await? {
        cordon(world, &node).await?;
    }
    Ok(())
}

/// Runs `kubectl drain`, which waits for the disruption budgets. The test clients stay, because they keep their logs.
pub(crate) async fn drain(world: &E2eWorld, node: &str) -> Result<()> {
    cordon(world, node).await?;
    let options = ["--ignore-daemonsets", "--delete-emptydir-data", "--pod-selector=app!=matriarch-client"];
    world.rig(&[&["kubectl", "drain", node][..], &options].concat()).await.map(drop)
}

async fn cordon(world: &E2eWorld, node: &str) -> Result<()> {
    world.active_faults.borrow_mut().cordoned_nodes.insert(node.to_owned());
    set_unschedulable(world, node, true).await
}

async fn set_unschedulable(world: &E2eWorld, node: &str, is: bool) -> Result<()> {
    let change = json!({"spec": {"unschedulable": is}});
    let changed = merge_patch(&Api::<Node>::all(world.client.clone()), node, &change).await;
    changed.map(drop).with_context(|| format!("make {node} unschedulable: {is}"))
}

pub(crate) async fn stop_api(world: &E2eWorld) -> Result<()> {
    break_control(world, "stop", "cont", "apiserver").await
}

/// Ends all faults. If ending one fault fails, this function still ends the rest and then returns the error.
/// All faults then stay noted as active, so the next call retries every one of them.
pub(crate) async fn end_all(world: &E2eWorld) -> Result<()> {
    let active = world.active_faults.borrow().clone();
    let mut outcomes = Vec::new();
    for volume in active.hindered_volumes {
        outcomes.push(world.rig(&["volume", &volume, "heal"]).await.map(drop));
    }
    for (repair, part) in active.broken_control_plane {
        outcomes.push(world.rig(&["control", repair, part]).await.map(drop));
    }
    for node in active.stopped_kubelets {
        outcomes.push(processes::signal_kubelet(world, &node, "CONT").await);
    }
    for node in active.frozen_nodes {
        outcomes.push(world.rig(&["node", "thaw", &node]).await.map(drop));
    }
    for node in active.slow_nodes {
        outcomes.push(links::restore_speed(world, &node).await);
    }
    for node in active.filtered_nodes {
        outcomes.push(links::remove_filter(world, &node).await);
    }
    for (node, container) in active.stopped_containers {
        outcomes.push(processes::resume(world, &node, &container).await);
    }
    for (node, container) in active.frozen_containers {
        outcomes.push(processes::freeze(world, &node, &container, false).await);
    }
    for (node, container) in active.starved_containers {
        outcomes.push(processes::starve(world, &node, &container, false).await);
    }
    for (namespace, pod) in active.stepped_clocks {
        outcomes.push(clock::reset(world, &namespace, &pod).await);
    }
    for node in active.cordoned_nodes {
        outcomes.push(set_unschedulable(world, &node, false).await);
    }
    for node in active.cut_nodes {
        outcomes.push(world.rig(&["node", "heal", &node]).await.map(drop));
    }
    for node in &active.nodes_with_failed_volumes {
        outcomes.push(world.rig(&["node", "power-cut", node]).await.map(drop));
    }
    for node in active.nodes_without_power.union(&active.nodes_with_failed_volumes) {
        outcomes.push(world.rig(&["node", "start", node]).await.map(drop));
    }
    for (namespace, claim) in active.pinned_claims {
        outcomes.push(disk::release_claim(world, &namespace, &claim).await);
    }
    for namespace in active.blocked_stores {
        outcomes.push(links::unblock_store(world, &namespace).await);
    }
    for (namespace, lease) in active.edited_records {
        outcomes.push(objects::delete_record(world, &namespace, &lease).await);
    }
    if let Some((namespace, name, replicas)) = active.scaled_down {
        outcomes.push(operator::scale(world, &namespace, &name, replicas).await);
    }
    for asked in active.requested_changes {
        outcomes.push(requested_changes::revert(world, &asked).await);
    }
    outcomes.into_iter().collect::<Result<()>>()?;
    *world.active_faults.borrow_mut() = ActiveFaults::default();
    Ok(())
}

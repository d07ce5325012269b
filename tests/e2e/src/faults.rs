//! Causes faults and ends them. Each new fault also needs code in [`mend`] that ends it.
//!
//! A fault is noted in [`ActiveFaults`] before it is caused, so that `mend` also ends one that was caused only in part.
//! A process is identified by its container and its command line, since its number may be reused.

mod clock;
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
use kube::api::{Api, DeleteParams, EvictParams, Patch, PatchParams};
use serde_json::json;

use crate::cluster::Cluster;
use crate::snapshot::Member;
use crate::world::World;
use links::{Direction, Unreachable};

pub(crate) use fault::{Expected, Fault, FaultSequence};
pub(crate) use processes::{exec, kill_container};
pub(crate) use victim::{Operator, Victim};
pub(crate) use volumes::SmallDisk;

/// The faults that [`mend`] must end.
#[derive(Debug, Clone, Default)]
pub(crate) struct ActiveFaults {
    cut_nodes: BTreeSet<String>,
    nodes_without_power: BTreeSet<String>,
    cordoned_nodes: BTreeSet<String>,
    filtered_nodes: BTreeSet<String>,
    /// Node and container with stopped processes.
    stopped_containers: BTreeSet<(String, String)>,
    /// Node and container in the freezer.
    frozen_containers: BTreeSet<(String, String)>,
    /// Nodes whose kubelet is stopped.
    stopped_kubelets: BTreeSet<String>,
    /// Nodes whose pods are in the freezer.
    frozen_nodes: BTreeSet<String>,
    /// Nodes that send slowly.
    slow_nodes: BTreeSet<String>,
    /// Namespace and name of Leases whose record somebody has edited.
    edited_records: BTreeSet<(String, String)>,
    /// Namespace, name and wanted replicas of a Deployment that is scaled to 0.
    scaled_down: Option<(String, String, i32)>,
    /// Changes that the operator was asked for.
    requested_changes: BTreeSet<requested_changes::RequestedChange>,
    /// Namespace and pod whose clock was stepped.
    stepped_clocks: BTreeSet<(String, String)>,
    /// The command of the rig that repairs a part of the control plane, and that part.
    broken_control_plane: BTreeSet<(&'static str, &'static str)>,
}

impl Fault {
    /// Causes the fault in a cluster of Matriarch. Scales the operator down first where that belongs to the fault.
    pub(crate) async fn inject(self, world: &World, cluster: &Cluster, primary: &Member) -> Result<()> {
        let mut victim = Victim::of(cluster, primary)?;
        if self.concerns_operator() {
            victim.operator = Some(Operator::find(world).await?);
        }
        if self.without_operator() {
            without_operator(world, &victim).await?;
        }
        match self {
            Self::Switchover => cluster.request_switchover(world, &primary.name).await,
            _ => self.inject_into(world, &victim).await,
        }
    }

    /// Causes the fault in any system. Does nothing for a planned switchover, which each system requests in its own
    /// way. Operator faults apply to `victim.operator`.
    pub(crate) async fn inject_into(self, world: &World, victim: &Victim) -> Result<()> {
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
            Self::Delete | Self::DeleteOperatorDown => delete_pod(world, victim, None).await,
            Self::DeleteByForce => delete_pod(world, victim, Some(0)).await,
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
            Self::CutFromPeers => {
                world.active_faults.borrow_mut().filtered_nodes.insert(victim.node.clone());
                links::cut_from(world, &victim.node, Unreachable::OtherNodes).await
            }
            Self::CutFromApi => {
                world.active_faults.borrow_mut().filtered_nodes.insert(victim.node.clone());
                links::cut_from(world, &victim.node, Unreachable::ApiServer).await
            }
            Self::AgentFrozen => {
                note_stopped(world, victim);
                processes::stop(world, victim, &victim.agent).await
            }
            Self::AgentKilled => processes::kill_one(world, victim, &victim.agent).await,
            Self::AgentPaused => {
                note_stopped(world, victim);
                processes::stop(world, victim, &victim.agent).await?;
                // The fault lasts for a second.
                tokio::time::sleep(Duration::from_secs(1)).await;
                processes::resume(world, &victim.node, &victim.container_id).await
            }
            Self::KubeletFrozen => stop_kubelet(world, &victim.node).await,
            // The node restarts the kubelet.
            Self::KubeletKilled => processes::signal_kubelet(world, &victim.node, "KILL").await,
            Self::SupervisorFrozen => {
                note_stopped(world, victim);
                processes::stop(world, victim, &victim.supervisor).await
            }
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
            Self::VolumeLost => volumes::erase(world, victim).await,
            Self::StandbyVolumeLost => volumes::erase(world, &victim.standby(world).await?).await,
            Self::SlowLink => {
                world.active_faults.borrow_mut().slow_nodes.insert(victim.node.clone());
                links::slow_down(world, &victim.node).await
            }
            _ => self.inject_elsewhere(world, victim).await,
        }
    }

    /// Causes faults of the control plane, of objects, and changes that the operator is asked for.
    async fn inject_elsewhere(self, world: &World, victim: &Victim) -> Result<()> {
        match self {
            Self::ApiDown => stop_api(world).await,
            Self::ApiKilled => break_control(world, "kill", "start", "apiserver").await,
            Self::ApiSlow => break_control(world, "slow", "calm", "apiserver").await,
            Self::ApiFailing => break_control(world, "fail", "calm", "apiserver").await,
            Self::EtcdFrozen => break_control(world, "stop", "cont", "etcd").await,
            Self::EtcdKilled => break_control(world, "kill", "start", "etcd").await,
            Self::StandbyBehind => {
                let standby = victim.standby(world).await?;
                note_stopped(world, &standby);
                processes::stop(world, &standby, "postgres:*walreceiver*").await
            }
            Self::ClockForward | Self::ClockBack => {
                world
                    .active_faults
                    .borrow_mut()
                    .stepped_clocks
                    .insert((victim.namespace.clone(), victim.pod.clone()));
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
                let place = (victim.namespace.clone(), victim.objects()?.lease.clone());
                world.active_faults.borrow_mut().edited_records.insert(place);
                objects::edit_record(world, &victim.namespace, &victim.objects()?.lease).await
            }
            Self::OperatorDown => without_operator(world, victim).await,
            Self::OperatorKilled => {
                let deployment = victim.operator.as_ref().context("it has no operator")?;
                operator::kill(world, &deployment.program).await
            }
            _ => bail!("nobody knows how to make {}", self.name()),
        }
    }
}

/// Puts every process of this member into the freezer.
pub(crate) async fn freeze(world: &World, victim: &Victim) -> Result<()> {
    let place = (victim.node.clone(), victim.container_id.clone());
    world.active_faults.borrow_mut().frozen_containers.insert(place);
    processes::freeze(world, &victim.node, &victim.container_id, true).await
}

async fn stop_kubelet(world: &World, node: &str) -> Result<()> {
    world.active_faults.borrow_mut().stopped_kubelets.insert(node.to_owned());
    processes::signal_kubelet(world, node, "STOP").await
}

async fn break_control(world: &World, how: &str, mended: &'static str, part: &'static str) -> Result<()> {
    world.active_faults.borrow_mut().broken_control_plane.insert((mended, part));
    world.rig(&["control", how, part]).await.map(drop)
}

/// Scales the victim's operator to 0 and waits until its pods are gone. Does nothing if the system has no operator.
pub(crate) async fn without_operator(world: &World, victim: &Victim) -> Result<()> {
    let Some(deployment) = &victim.operator else { return Ok(()) };
    let (namespace, name) = (deployment.namespace.clone(), deployment.name.clone());
    let replicas = operator::replicas(world, &namespace, &name).await?;
    // If the Deployment is already scaled down, keep the original number of replicas for restoring it.
    world.active_faults.borrow_mut().scaled_down.get_or_insert((namespace.clone(), name.clone(), replicas));
    operator::scale(world, &namespace, &name, 0).await
}

fn note_stopped(world: &World, victim: &Victim) {
    let place = (victim.node.clone(), victim.container_id.clone());
    world.active_faults.borrow_mut().stopped_containers.insert(place);
}

async fn delete_pod(world: &World, victim: &Victim, grace: Option<u32>) -> Result<()> {
    let parameters = DeleteParams { grace_period_seconds: grace, ..DeleteParams::default() };
    let deleted = world.api::<Pod>(&victim.namespace).delete(&victim.pod, &parameters).await;
    deleted.map(drop).with_context(|| format!("delete pod {}", victim.pod))
}

/// Stops the replay of one standby: it goes on receiving, and falls behind.
pub(crate) async fn stop_replay(world: &World, primary: &Victim) -> Result<()> {
    let standby = primary.standby(world).await?;
    note_stopped(world, &standby);
    processes::stop(world, &standby, "postgres:*startup*").await
}

/// Cuts a node off.
pub(crate) async fn cut(world: &World, node: &str) -> Result<()> {
    world.active_faults.borrow_mut().cut_nodes.insert(node.to_owned());
    world.rig(&["node", "cut", node]).await.map(drop)
}

/// Starts one node again, before the other faults end.
pub(crate) async fn boot(world: &World, node: &str) -> Result<()> {
    world.rig(&["node", "start", node]).await?;
    world.active_faults.borrow_mut().nodes_without_power.remove(node);
    Ok(())
}

/// Cordons all nodes: running pods stay.
pub(crate) async fn cordon_all(world: &World) -> Result<()> {
    for node in world.nodes().await? {
        cordon(world, &node).await?;
    }
    Ok(())
}

async fn cordon(world: &World, node: &str) -> Result<()> {
    world.active_faults.borrow_mut().cordoned_nodes.insert(node.to_owned());
    unschedulable(world, node, true).await
}

async fn unschedulable(world: &World, node: &str, is: bool) -> Result<()> {
    let change = json!({"spec": {"unschedulable": is}});
    Api::<Node>::all(world.client.clone())
        .patch(node, &PatchParams::default(), &Patch::Merge(&change))
        .await
        .with_context(|| format!("make {node} unschedulable: {is}"))?;
    Ok(())
}

/// Freezes the API server.
pub(crate) async fn stop_api(world: &World) -> Result<()> {
    break_control(world, "stop", "cont", "apiserver").await
}

/// Ends all faults. When one cannot be ended, the others are ended nevertheless, and the next call tries all of them
/// again.
pub(crate) async fn mend(world: &World) -> Result<()> {
    let broken = world.active_faults.borrow().clone();
    let mut outcomes = Vec::new();
    for (mended, part) in broken.broken_control_plane {
        outcomes.push(world.rig(&["control", mended, part]).await.map(drop));
    }
    for node in broken.stopped_kubelets {
        outcomes.push(processes::signal_kubelet(world, &node, "CONT").await);
    }
    for node in broken.frozen_nodes {
        outcomes.push(world.rig(&["node", "thaw", &node]).await.map(drop));
    }
    for node in broken.slow_nodes {
        outcomes.push(links::restore_speed(world, &node).await);
    }
    for node in broken.filtered_nodes {
        outcomes.push(links::remove_filter(world, &node).await);
    }
    for (node, container) in broken.stopped_containers {
        outcomes.push(processes::resume(world, &node, &container).await);
    }
    for (node, container) in broken.frozen_containers {
        outcomes.push(processes::freeze(world, &node, &container, false).await);
    }
    for (namespace, pod) in broken.stepped_clocks {
        outcomes.push(clock::reset(world, &namespace, &pod).await);
    }
    for node in broken.cordoned_nodes {
        outcomes.push(unschedulable(world, &node, false).await);
    }
    for node in broken.cut_nodes {
        outcomes.push(world.rig(&["node", "heal", &node]).await.map(drop));
    }
    for node in broken.nodes_without_power {
        outcomes.push(world.rig(&["node", "start", &node]).await.map(drop));
    }
    for (namespace, lease) in broken.edited_records {
        outcomes.push(objects::delete_record(world, &namespace, &lease).await);
    }
    if let Some((namespace, name, replicas)) = broken.scaled_down {
        outcomes.push(operator::scale(world, &namespace, &name, replicas).await);
    }
    for asked in broken.requested_changes {
        outcomes.push(requested_changes::revert(world, &asked).await);
    }
    outcomes.into_iter().collect::<Result<()>>()?;
    *world.active_faults.borrow_mut() = ActiveFaults::default();
    Ok(())
}

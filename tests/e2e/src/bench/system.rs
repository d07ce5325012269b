//! What all measured systems have in common, so that they meet the same faults, clients and clocks.
//!
//! A system knows who leads, when it is whole, and how to request a switchover. Everything else is the same for all.
//! The result is judged by the logs of the clients, not by what the system reports.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::DurabilityMode;
use api::names::{self, labels};
use ha::Record;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::load::Load;
use super::objects::Objects;
use crate::client::Client;
use crate::cluster::{Cluster, HEAL, merge};
use crate::faults::{Expected, Fault, Operator, Victim};
use crate::judge;
use crate::wait;
use crate::world::World;

/// Members of every system whose settings do not say otherwise.
pub(crate) const MEMBERS: usize = 3;

/// Who leads, as the API server shows it at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// Who leads, by the record.
    pub(crate) leader: Option<String>,
    /// Grows with each change of leader.
    pub(crate) term: u64,
    /// Whether the record allows the leader of this term to acknowledge writes.
    pub(crate) open: bool,
    /// The pod that writers are sent to.
    pub(crate) routed: Option<String>,
    /// The role label of each pod that exists, `-` without one.
    pub(crate) roles: BTreeMap<String, String>,
}

impl View {
    /// Whether record, label and route name one and the same leader, whose term is open.
    pub(crate) fn agrees(&self) -> bool {
        let mut labelled = self.roles.iter().filter(|(_, role)| *role == labels::ROLE_MASTER);
        let only = labelled.next().map(|(name, _)| name).filter(|_| labelled.next().is_none());
        self.open && self.leader.is_some() && self.leader == self.routed && self.leader.as_ref() == only
    }
}

/// How much WAL a failover lost, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Loss {
    /// As the system reports it.
    pub(crate) bytes: i64,
    /// The most that it promises to lose.
    pub(crate) most: i64,
}

/// A system under fault.
pub(crate) trait System: Sized {
    /// What it is called in lines and tables.
    const PEER: &'static str;

    /// Creates a system with the parameters that this load needs; does not wait for it.
    async fn form(world: &World, settings: &Value, under: Option<Load>) -> Result<Self>;

    async fn remove(self, world: &World) -> Result<()>;

    /// Where clients connect: the namespace, the Service for writers, and a Secret `<name>-app` with `libpq-uri` and
    /// `ca.crt`.
    fn cluster(&self) -> &Cluster;

    /// Whether the system has what this fault breaks. Other faults are not measured.
    fn supports(_fault: Fault) -> bool {
        true
    }

    /// What must become of its leader by this fault.
    fn expected(fault: Fault) -> Expected {
        fault.expected()
    }

    /// Waits until all members are there and agree on the leader; returns the leader.
    async fn whole(&self, world: &World, bound: Duration) -> Result<Victim>;

    /// Who leads now, in whatever state it is.
    async fn current_leader(&self, world: &World) -> Result<Victim>;

    /// Waits until record, labels, route and databases agree again after a fault.
    async fn wait_until_healed(&self, world: &World, client: &Client) -> Result<()>;

    /// Reads from the objects of the namespace who leads and where writers are sent. Called after each change of one of
    /// them.
    fn view(&self, objects: &Objects) -> Result<View>;

    /// What the system reports about a loss after this time (microseconds since 1970), and how much it may lose; none
    /// when it must not lose anything.
    async fn reported_loss(&self, _world: &World, _since: u64) -> Result<Option<Loss>> {
        Ok(None)
    }

    /// Asks for another leader.
    async fn switch_over(&self, world: &World, leader: &Victim) -> Result<()>;
}

/// Our own.
#[derive(Debug)]
pub(crate) struct Matriarch {
    cluster: Cluster,
    operator: Operator,
    instances: usize,
}

impl System for Matriarch {
    const PEER: &'static str = "matriarch";

    async fn form(world: &World, settings: &Value, under: Option<Load>) -> Result<Self> {
        let operator = Operator::find(world).await?;
        let namespace = world.namespace("bench").await?;
        let mut changes = settings.clone();
        if let Some(load) = under {
            merge(&mut changes, &json!({"spec": load.spec()}));
        }
        let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &changes).await?;
        let instances = match changes.pointer("/spec/instances") {
            None => MEMBERS,
            Some(instances) => instances.as_u64().context("instances is no number")?.try_into()?,
        };
        Ok(Self { cluster, operator, instances })
    }

    async fn remove(self, world: &World) -> Result<()> {
        world.remove_namespace(&self.cluster.namespace).await
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    async fn whole(&self, world: &World, bound: Duration) -> Result<Victim> {
        let seen = self.cluster.whole(world, self.instances, bound).await?;
        let victim = Victim::of(&self.cluster, seen.leader_pod()?)?;
        Ok(Victim { operator: Some(self.operator.clone()), ..victim })
    }

    async fn current_leader(&self, world: &World) -> Result<Victim> {
        let seen = self.cluster.look(world).await?;
        let leader = seen.leader().and_then(|leader| seen.member(leader)).context("nobody leads")?;
        let victim = Victim::of(&self.cluster, leader)?;
        Ok(Victim { operator: Some(self.operator.clone()), ..victim })
    }

    async fn wait_until_healed(&self, world: &World, client: &Client) -> Result<()> {
        judge::wait_for_one_primary(world, &self.cluster, client, self.instances, HEAL).await.map(drop)
    }

    fn view(&self, objects: &Objects) -> Result<View> {
        let lease = objects.lease(&names::lease(&self.cluster.name));
        let slice = objects.slice(&names::endpoint_slice(&self.cluster.write_service, "ipv4"));
        let endpoint = slice.as_ref().and_then(|slice| slice.endpoints.as_ref()?.first());
        let record = lease
            .and_then(|lease| lease.annotations().get(labels::RECORD).cloned())
            .map(|text| serde_json::from_str::<Record>(&text).context("read the record"))
            .transpose()?;
        let leader = record.as_ref().and_then(|record| record.leader.as_ref());
        Ok(View {
            leader: leader.map(|leader| leader.name.0.clone()),
            term: record.as_ref().map_or(0, |record| record.epoch.0),
            open: record.as_ref().is_some_and(|record| record.fence_xid.is_some()),
            routed: endpoint.and_then(|endpoint| endpoint.target_ref.as_ref()?.name.clone()),
            roles: objects.pods(labels::CLUSTER, &self.cluster.name).iter().map(|pod| role(pod)).collect(),
        })
    }

    async fn reported_loss(&self, world: &World, since: u64) -> Result<Option<Loss>> {
        let (loss, _) = wait::until("the loss is told in status.lastFailover", HEAL, async || {
            let cluster = self.cluster.look(world).await?.cluster.context("the cluster is gone")?;
            let durability = &cluster.spec.durability;
            if durability.mode == DurabilityMode::Quorum {
                return Ok(Ok(None));
            }
            let told = cluster.status.and_then(|status| status.last_failover);
            // The status has whole seconds.
            let new = told.as_ref().filter(|told| {
                u64::try_from(told.at.0.as_microsecond()).is_ok_and(|at| at + 1_000_000 > since)
            });
            let most = i64::try_from(durability.max_lag.as_bytes())?;
            let loss = new.and_then(|told| told.lost_bytes).map(|bytes| Some(Loss { bytes, most }));
            Ok(loss.ok_or_else(|| format!("{told:?}")))
        })
        .await?;
        Ok(loss)
    }

    async fn switch_over(&self, world: &World, leader: &Victim) -> Result<()> {
        self.cluster.request_switchover(world, &leader.pod).await
    }
}

/// A pod's name, and its label that people see.
fn role(pod: &Pod) -> (String, String) {
    (pod.name_any(), pod.labels().get(labels::ROLE).cloned().unwrap_or_else(|| "-".to_owned()))
}

/// Creates a system and waits until it is whole; removes it when that fails.
pub(crate) async fn form_whole<S: System>(
    world: &World,
    settings: &Value,
    under: Option<Load>,
    bound: Duration,
) -> Result<S> {
    let start = Instant::now();
    let system = S::form(world, settings, under).await?;
    match system.whole(world, bound).await {
        Ok(_) => {
            world.say(format!("{} formed within {:.0} s", S::PEER, start.elapsed().as_secs_f64()));
            Ok(system)
        }
        Err(error) => {
            crate::diagnose::dump(world).await;
            system.remove(world).await?;
            Err(error)
        }
    }
}

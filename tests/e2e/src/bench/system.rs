//! The common interface of the benchmarked systems. With it, the benchmark measures
//! all of them with the same faults, clients and clocks.
//!
//! Each system reports its own leader and health. The benchmark does not use these reports to judge a run. It
//! uses the clients' logs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::DurabilityMode;
use api::health::Kind;
use api::names::{self, labels};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::load::BackgroundLoad;
use super::objects::WatchedObjects;
use crate::client::ClientPod;
use crate::cluster::{Cluster, HEAL_TIMEOUT, merge};
use crate::faults::{Expected, Fault, OperatorDeployment, Victim};
use crate::judge;
use crate::snapshot::record_of;
use crate::steps::expect_condition;
use crate::wait;
use crate::world::E2eWorld;

pub(crate) const MEMBERS: usize = 3;

/// Who leads at one moment, according to the objects in the API server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LeaderView {
    /// The leader that the record names. For Patroni, the holder of its leader lock.
    pub(crate) leader: Option<String>,
    /// A number that grows with each change of leader. For Matriarch it is the epoch.
    pub(crate) term: u64,
    /// Whether the term is open, which means that its leader may acknowledge writes.
    pub(crate) open: bool,
    /// The pod to which the write Service routes connections.
    pub(crate) routed: Option<String>,
    /// The role label of each existing pod, or `-` if it has none.
    pub(crate) roles: BTreeMap<String, String>,
}

impl LeaderView {
    /// Whether the term is open, and the record, the role labels and the write Service name the same leader.
    pub(crate) fn agrees(&self) -> bool {
        let mut labelled = self.roles.iter().filter(|(_, role)| *role == labels::ROLE_MASTER);
        let only = labelled.next().map(|(name, _)| name).filter(|_| labelled.next().is_none());
        self.open && self.leader.is_some() && self.leader == self.routed && self.leader.as_ref() == only
    }
}

/// How much WAL a failover lost, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Loss {
    /// The loss that the system reports.
    /// `None` if nothing proves where the former primary's WAL ended.
    pub(crate) bytes: Option<i64>,
    /// The limit on the loss that the system guarantees.
    pub(crate) most: i64,
}

pub(crate) trait System: Sized {
    /// Creates a system without waiting until it is ready. `under` is the load to configure it for.
    async fn form(world: &E2eWorld, settings: &Value, under: Option<BackgroundLoad>) -> Result<Self>;

    async fn remove(self, world: &E2eWorld) -> Result<()>;

    /// Tells clients where to connect. The system must provide a Secret `<cluster name>-app` with the keys
    /// `libpq-uri` and `ca.crt`.
    fn cluster(&self) -> &Cluster;

    /// The benchmark skips the faults that a system does not support.
    fn supports(_fault: Fault) -> bool {
        true
    }

    /// How this fault must affect the system's primary.
    fn expected(fault: Fault) -> Expected {
        fault.expected()
    }

    /// The standbys' addresses, if the client has to promote one.
    async fn standbys_to_promote(&self, _world: &E2eWorld) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Waits until the system is whole: all members are ready and agree on the leader. Returns the leader.
    async fn wait_until_whole(&self, world: &E2eWorld, timeout: Duration) -> Result<Victim>;

    /// Returns the current leader, even if it is unhealthy.
    async fn current_leader(&self, world: &E2eWorld) -> Result<Victim>;

    /// Waits after a fault until the record, the role labels, the write Service and the PostgreSQL servers
    /// all agree on the primary.
    async fn wait_until_healed(&self, world: &E2eWorld, client: &ClientPod, timeout: Duration) -> Result<()>;

    /// Derives the current view from the watched objects. Called whenever one of the objects changes.
    fn view(&self, objects: &WatchedObjects) -> Result<LeaderView>;

    /// Returns the loss that the system reports for a failover after `since` (microseconds since 1970).
    /// Returns `None` if the system's durability mode allows no loss.
    async fn reported_loss(&self, _world: &E2eWorld, _since: u64) -> Result<Option<Loss>> {
        Ok(None)
    }

    /// Requests a planned switchover to any other member.
    async fn switch_over(&self, world: &E2eWorld, leader: &Victim) -> Result<()>;
}

#[derive(Debug)]
pub(crate) struct Matriarch {
    cluster: Cluster,
    operator: OperatorDeployment,
    instances: usize,
}

impl System for Matriarch {
    async fn form(world: &E2eWorld, settings: &Value, under: Option<BackgroundLoad>) -> Result<Self> {
        let operator = OperatorDeployment::find(world).await?;
        let namespace = world.namespace("bench").await?;
        let mut changes = settings.clone();
        if let Some(load) = under {
            merge(&mut changes, &json!({"spec": load.spec()}));
        }
        let cluster = Cluster::minimal(world, &namespace, &changes).await?;
        let instances = cluster.electable(world).await?;
        Ok(Self { cluster, operator, instances })
    }

    async fn remove(self, world: &E2eWorld) -> Result<()> {
        world.remove_namespace(&self.cluster.namespace).await
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    async fn wait_until_whole(&self, world: &E2eWorld, timeout: Duration) -> Result<Victim> {
        let seen = self.cluster.wait_until_whole(world, self.instances, timeout).await?;
        if seen.cluster.as_ref().is_some_and(|cluster| cluster.spec.proxy.is_some()) {
            expect_condition(world, &self.cluster, Kind::ProxyReady, "True", "2 of 2").await?;
        }
        let victim = Victim::of(&self.cluster, seen.leader_pod()?)?;
        Ok(Victim { operator: Some(self.operator.clone()), ..victim })
    }

    async fn current_leader(&self, world: &E2eWorld) -> Result<Victim> {
        let seen = self.cluster.snapshot(world).await?;
        let leader = seen.leader().and_then(|leader| seen.member(leader)).context("nobody leads")?;
        let victim = Victim::of(&self.cluster, leader)?;
        Ok(Victim { operator: Some(self.operator.clone()), ..victim })
    }

    async fn wait_until_healed(&self, world: &E2eWorld, client: &ClientPod, timeout: Duration) -> Result<()> {
        judge::wait_for_one_primary(world, &self.cluster, client, self.instances, timeout).await.map(drop)
    }

    fn view(&self, objects: &WatchedObjects) -> Result<LeaderView> {
        let lease = objects.lease(&names::lease(&self.cluster.name));
        let slice = objects.slice(&format!("{}-ipv4", self.cluster.write_service));
        let endpoint = slice.as_ref().and_then(|slice| slice.endpoints.as_ref()?.first());
        let record = record_of(lease.as_deref())?;
        let leader = record.as_ref().and_then(|record| record.leader.as_ref());
        Ok(LeaderView {
            leader: leader.map(|leader| leader.name.0.clone()),
            term: record.as_ref().map_or(0, |record| record.epoch.0),
            open: record.as_ref().is_some_and(|record| record.fence_xid.is_some()),
            routed: endpoint.and_then(|endpoint| endpoint.target_ref.as_ref()?.name.clone()),
            roles: objects.pods(labels::CLUSTER, &self.cluster.name).iter().map(|pod| role(pod)).collect(),
        })
    }

    async fn reported_loss(&self, world: &E2eWorld, since: u64) -> Result<Option<Loss>> {
        wait::until("the loss is reported in status.lastFailover", HEAL_TIMEOUT, async || {
            let cluster = self.cluster.snapshot(world).await?.cluster.context("the cluster is gone")?;
            let durability = &cluster.spec.durability;
            if durability.mode == DurabilityMode::Quorum {
                return Ok(Ok(None));
            }
            let failover = cluster.status.and_then(|status| status.leader.last_failover);
            // `failover.at` has only whole seconds, so it can be up to one second too early.
            let new = failover.as_ref().filter(|failover| {
                u64::try_from(failover.at.0.as_microsecond()).is_ok_and(|at| at + 1_000_000 > since)
            });
            let most = i64::try_from(durability.max_lag.as_bytes())?;
            let loss = new.map(|failover| Some(Loss { bytes: failover.lost_bytes, most }));
            Ok(loss.ok_or_else(|| format!("{failover:?}")))
        })
        .await
    }

    async fn switch_over(&self, world: &E2eWorld, _leader: &Victim) -> Result<()> {
        self.cluster.request_switchover(world).await
    }
}

fn role(pod: &Pod) -> (String, String) {
    (pod.name_any(), pod.labels().get(labels::ROLE).cloned().unwrap_or_else(|| "-".to_owned()))
}

pub(crate) async fn form_whole<S: System>(
    world: &E2eWorld,
    settings: &Value,
    under: Option<BackgroundLoad>,
    timeout: Duration,
) -> Result<S> {
    let start = Instant::now();
    let system = S::form(world, settings, under).await?;
    match system.wait_until_whole(world, timeout).await {
        Ok(_) => {
            world.say(format!("formed within {:.0} s", start.elapsed().as_secs_f64()));
            Ok(system)
        }
        Err(error) => {
            Box::pin(crate::diagnose::dump(world)).await;
            system.remove(world).await?;
            Err(error)
        }
    }
}

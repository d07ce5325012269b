//! Reads all objects that identify a cluster's primary, and checks that they agree: the pods, the record, the
//! EndpointSlices and the status.

use std::fmt;

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names::{self, labels};
use api::{MemberStatus, PoolRole, PostgresClusterStatus};
use ha::Record;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use crate::world::E2eWorld;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberPod {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) ip: Option<String>,
    pub(crate) node: Option<String>,
    pub(crate) role: Option<String>,
    /// The role of the member's pool. `None` in the default pool.
    pub(crate) pool_role: Option<PoolRole>,
    pub(crate) ready: bool,
    pub(crate) terminating: bool,
    pub(crate) restarts: i32,
    /// The container runtime's ID of the PostgreSQL container.
    pub(crate) container: Option<String>,
    pub(crate) image: Option<String>,
    /// Why the PostgreSQL container is not running.
    pub(crate) waiting: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ServiceRoute {
    /// The address and the pod UID of each endpoint.
    pub(crate) endpoints: Vec<(String, Option<String>)>,
    /// The epoch of the leader that wrote the EndpointSlice.
    pub(crate) epoch: Option<u64>,
}

#[derive(Debug, Clone)]
pub(crate) struct ClusterSnapshot {
    /// The members that can lead, which include spares.
    pub(crate) members: Vec<MemberPod>,
    /// Reporting members and shadows.
    pub(crate) passive: Vec<MemberPod>,
    pub(crate) record: Option<Record>,
    pub(crate) write: ServiceRoute,
    pub(crate) read: ServiceRoute,
    pub(crate) cluster: Option<api::PostgresCluster>,
}

impl ClusterSnapshot {
    pub(crate) async fn read(world: &E2eWorld, namespace: &str, name: &str) -> Result<Self> {
        let clusters: Api<api::PostgresCluster> = world.api(namespace);
        let pods: Api<Pod> = world.api(namespace);
        let leases: Api<Lease> = world.api(namespace);
        let selector = format!("{}={name},{}", labels::CLUSTER, labels::POOL);
        let of_members = ListParams::default().labels(&selector);
        let lease = names::lease(name);
        let (cluster, pods, lease) =
            tokio::try_join!(clusters.get_opt(name), pods.list(&of_members), leases.get_opt(&lease))?;
        let services = cluster.as_ref().map(|cluster| &cluster.spec.services);
        let write = services.and_then(|services| services.write.name.clone());
        let read = services.and_then(|services| services.read.name.clone());
        let record = record_of(lease.as_ref())?;
        let (passive, members): (Vec<_>, Vec<_>) =
            pods.iter().map(MemberPod::from).partition(|pod| pod.pool_role.is_some_and(PoolRole::is_passive));
        // With dual stack, the snapshot covers only one IP family. The scenario `addresses` checks both.
        let is_v6 = members.iter().filter_map(|member| member.ip.as_ref()).any(|ip| ip.contains(':'));
        let family = if is_v6 { "IPv6" } else { "IPv4" };
        Ok(Self {
            members,
            passive,
            record,
            write: route(world, namespace, &write.unwrap_or_else(|| names::write_service(name)), family)
                .await?,
            read: route(world, namespace, &read.unwrap_or_else(|| names::read_service(name)), family).await?,
            cluster,
        })
    }

    pub(crate) fn leader(&self) -> Option<&str> {
        self.record.as_ref()?.leader.as_ref().map(|leader| leader.name.0.as_str())
    }

    pub(crate) fn member(&self, name: &str) -> Option<&MemberPod> {
        self.pods().find(|member| member.name == name)
    }

    /// The pods of all pools.
    pub(crate) fn pods(&self) -> impl Iterator<Item = &MemberPod> {
        self.members.iter().chain(&self.passive)
    }

    pub(crate) fn member_status(&self, name: &str) -> Option<&MemberStatus> {
        self.status()?.leader.members.iter().find(|member| member.name == name)
    }

    pub(crate) fn leader_pod(&self) -> Result<&MemberPod> {
        let leader = self.leader().context("the record names no leader")?;
        self.member(leader).with_context(|| format!("the record names {leader}, which has no pod: {self}"))
    }

    pub(crate) fn standbys(&self) -> impl Iterator<Item = &MemberPod> {
        let leader = self.leader().map(str::to_owned);
        self.members.iter().filter(move |member| Some(&member.name) != leader.as_ref())
    }

    pub(crate) fn epoch(&self) -> Option<u64> {
        self.record.as_ref().map(|record| record.epoch.0)
    }

    pub(crate) fn status(&self) -> Option<&PostgresClusterStatus> {
        self.cluster.as_ref()?.status.as_ref()
    }

    pub(crate) fn condition(&self, type_: Kind) -> Option<&Condition> {
        self.status()?.operator.conditions.iter().find(|condition| condition.type_ == type_)
    }

    pub(crate) fn ensure_same_leader(&self, before: &Self) -> Result<()> {
        ensure!(self.leader() == before.leader(), "the leader changed: {before} became {self}");
        Ok(())
    }

    pub(crate) fn ensure_no_failover_since(&self, before: &Self) -> Result<()> {
        ensure!(self.epoch() == before.epoch(), "the epoch changed: {before} became {self}");
        self.ensure_same_leader(before)
    }

    /// Fails if a member that can lead was replaced or restarted, or if the epoch changed.
    pub(crate) fn ensure_untouched_since(&self, before: &Self) -> Result<()> {
        let now = identities(&self.members);
        ensure!(identities(&before.members).iter().all(|old| now.contains(old)), "{before} became {self}");
        self.ensure_no_failover_since(before)
    }

    /// Returns `None` if the record, the label `role`, the Service `pgwrite` and the status all name the same
    /// leader, and its epoch is committed. Otherwise describes the first mismatch.
    pub(crate) fn disagreement(&self) -> Option<String> {
        let Some(record) = &self.record else { return Some("there is no record".to_owned()) };
        let Some(leader) = &record.leader else { return Some("the record names no leader".to_owned()) };
        let Some(primary) = self.member(&leader.name.0) else {
            return Some(format!("the leader {} has no pod", leader.name));
        };
        if primary.uid != leader.pod_uid {
            return Some(format!("the record's leader is an earlier pod of {}", leader.name));
        }
        if record.fence_xid.is_none() {
            return Some(format!("epoch {} is not open yet", record.epoch));
        }
        let masters = self.pods().filter(|it| it.role.as_deref() == Some(labels::ROLE_MASTER));
        let labelled: Vec<&str> = masters.map(|member| member.name.as_str()).collect();
        if labelled != [primary.name.as_str()] {
            return Some(format!("role=master is on {labelled:?}, the leader is {}", primary.name));
        }
        let expected = primary.ip.clone().map(|ip| (ip, Some(primary.uid.clone())));
        let ServiceRoute { endpoints, epoch } = &self.write;
        if endpoints.iter().cloned().map(Some).collect::<Vec<_>>() != [expected] {
            return Some(format!("pgwrite leads to {endpoints:?}, the leader is {:?}", primary.ip));
        }
        if *epoch != Some(record.epoch.0) {
            return Some(format!("pgwrite was written in epoch {epoch:?}, now is {}", record.epoch));
        }
        let status = self.status().cloned().unwrap_or_default();
        if status.leader.master.as_deref() != Some(&primary.name) {
            return Some(format!(
                "status.master is {:?}, the leader is {}",
                status.leader.master, primary.name
            ));
        }
        if status.leader.epoch.and_then(|epoch| u64::try_from(epoch).ok()) != Some(record.epoch.0) {
            return Some(format!("status.epoch is {:?}, the record's {}", status.leader.epoch, record.epoch));
        }
        None
    }

    /// Describes why the cluster is not whole, or returns `None` if it is. A cluster is whole if:
    /// - `disagreement` finds nothing;
    /// - it has `instances` members, all ready and with the correct label `role`;
    /// - the record has one electorate, with as many members as there are standbys (0 in asynchronous mode);
    /// - the Service `pgread` routes to exactly the standbys of the default pool;
    /// - the passive members of the spec are ready, have the correct label `role`, and receive WAL.
    pub(crate) fn deficiency(&self, instances: usize) -> Option<String> {
        self.electable_deficiency(instances).or_else(|| self.passive_deficiency())
    }

    fn passive_deficiency(&self) -> Option<String> {
        let pools = self.cluster.iter().flat_map(|cluster| &cluster.spec.pools);
        let wanted: i32 = pools.filter(|pool| pool.role.is_passive()).map(|pool| pool.instances).sum();
        if i32::try_from(self.passive.len()) != Ok(wanted) {
            return Some(format!("{} passive pods, wanted {wanted}", self.passive.len()));
        }
        self.passive.iter().find_map(|member| {
            let label = (member.pool_role == Some(PoolRole::Reporting)).then_some(labels::ROLE_REPLICA);
            let status = self.member_status(&member.name);
            let streams = status.is_some_and(|status| status.streaming == Some(true));
            let is_well = member.ready && !member.terminating && member.role.as_deref() == label && streams;
            (!is_well).then(|| format!("{} is unready, mislabelled or without WAL: {status:?}", member.name))
        })
    }

    /// Like [`Self::deficiency`], but whatever state the passive members are in.
    pub(crate) fn electable_deficiency(&self, instances: usize) -> Option<String> {
        if let Some(text) = self.disagreement() {
            return Some(text);
        }
        if self.members.len() != instances {
            return Some(format!("{} pods, wanted {instances}", self.members.len()));
        }
        if let Some(member) = self.members.iter().find(|member| !member.ready || member.terminating) {
            return Some(format!("{} is not ready or terminating", member.name));
        }
        if let Some(member) =
            self.standbys().find(|member| member.role.as_deref() != Some(labels::ROLE_REPLICA))
        {
            return Some(format!("{} is not labelled as a replica", member.name));
        }
        let record = self.record.as_ref()?;
        if record.electorates.len() != 1 {
            return Some(format!("{} electorates in the record", record.electorates.len()));
        }
        let electors = record.electorates.iter().flat_map(|electorate| &electorate.members).count();
        // `lease_millis` is set only in asynchronous mode. In that mode commits do not wait for standbys, so
        // the electorate is empty.
        let wanted = if record.lease_millis.is_some() { 0 } else { instances.saturating_sub(1) };
        if electors != wanted {
            return Some(format!("{electors} members in the electorate, wanted {wanted}"));
        }
        let mut reading: Vec<&str> = self.read.endpoints.iter().map(|(ip, _)| ip.as_str()).collect();
        let readers = self.standbys().filter(|member| member.pool_role.is_none());
        let mut wanted: Vec<&str> = readers.filter_map(|member| member.ip.as_deref()).collect();
        reading.sort_unstable();
        wanted.sort_unstable();
        if reading != wanted {
            return Some(format!("pgread leads to {reading:?}, the replicas are {wanted:?}"));
        }
        None
    }
}

impl fmt::Display for ClusterSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for member in self.pods() {
            write!(
                f,
                "{}[{} {} {}{}{} restarts {}] ",
                member.name,
                member.role.as_deref().unwrap_or("-"),
                member.node.as_deref().unwrap_or("-"),
                if member.ready { "ready" } else { "not ready" },
                if member.terminating { " terminating" } else { "" },
                member.waiting.as_deref().map_or_default(|text| format!(" {text}")),
                member.restarts
            )?;
        }
        match &self.record {
            Some(record) => {
                write!(f, "record[{:?} epoch {} timeline {}", record.phase, record.epoch, record.timeline)?;
                write!(f, " leader {} electorates", self.leader().unwrap_or("-"))?;
                for electorate in &record.electorates {
                    let members: Vec<&str> =
                        electorate.members.iter().map(|member| member.name.0.as_str()).collect();
                    write!(f, " {members:?}")?;
                }
                let open = if record.fence_xid.is_some() { " open] " } else { "] " };
                f.write_str(open)?;
            }
            None => f.write_str("no record ")?,
        }
        let addresses =
            |route: &ServiceRoute| route.endpoints.iter().map(|(ip, _)| ip.clone()).collect::<Vec<_>>();
        write!(f, "pgwrite{:?} pgread{:?}", addresses(&self.write), addresses(&self.read))?;
        if let Some(status) = self.status() {
            write!(
                f,
                " status[{:?} master {:?} epoch {:?}]",
                status.operator.phase, status.leader.master, status.leader.epoch
            )?;
        }
        Ok(())
    }
}

impl From<&Pod> for MemberPod {
    fn from(pod: &Pod) -> Self {
        let status = pod.status.as_ref();
        let containers = status.and_then(|status| status.container_statuses.as_ref());
        let container = containers.and_then(|all| all.iter().find(|one| one.name == names::CONTAINER));
        let waiting = container
            .and_then(|container| container.state.as_ref()?.waiting.as_ref()?.reason.clone())
            .or_else(|| status.and_then(|status| status.reason.clone()));
        let spec = pod
            .spec
            .as_ref()
            .and_then(|spec| spec.containers.iter().find(|one| one.name == names::CONTAINER));
        let mut variables = spec.into_iter().flat_map(|container| container.env.iter().flatten());
        let pool_role = variables.find(|variable| variable.name == "MATRIARCH_POOL_ROLE");
        Self {
            name: pod.name_any(),
            uid: pod.uid().unwrap_or_default(),
            ip: status.and_then(|status| status.pod_ip.clone()),
            node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
            role: pod.labels().get(labels::ROLE).cloned(),
            pool_role: pool_role.and_then(|variable| variable.value.as_ref()?.parse().ok()),
            ready: status
                .and_then(|status| status.conditions.as_ref())
                .is_some_and(|all| all.iter().any(|one| one.type_ == "Ready" && one.status == "True")),
            terminating: pod.metadata.deletion_timestamp.is_some(),
            restarts: container.map_or(0, |container| container.restart_count),
            container: container.and_then(|container| container.container_id.clone()),
            image: spec.and_then(|container| container.image.clone()),
            waiting,
        }
    }
}

/// The UID and the number of restarts of each pod.
pub(crate) fn identities(pods: &[MemberPod]) -> Vec<(String, i32)> {
    pods.iter().map(|pod| (pod.uid.clone(), pod.restarts)).collect()
}

/// Parses the record in a cluster's Lease. Returns `None` if the Lease or its annotation is missing.
pub(crate) fn record_of(lease: Option<&Lease>) -> Result<Option<Record>> {
    let text = lease.and_then(|lease| lease.annotations().get(labels::RECORD));
    text.map(|text| serde_json::from_str(text).context("read the record")).transpose()
}

pub(crate) async fn slices_of(
    world: &E2eWorld,
    namespace: &str,
    service: &str,
) -> Result<Vec<EndpointSlice>> {
    let selector = ListParams::default().labels(&format!("{}={service}", labels::SLICE_SERVICE));
    Ok(world.api(namespace).list(&selector).await?.items)
}

async fn route(world: &E2eWorld, namespace: &str, service: &str, family: &str) -> Result<ServiceRoute> {
    let slices = slices_of(world, namespace, service).await?;
    let mut route = ServiceRoute::default();
    for slice in slices.into_iter().filter(|slice| slice.address_type == family) {
        let epoch = slice.annotations().get(labels::SLICE_EPOCH).and_then(|text| text.parse().ok());
        route.epoch = route.epoch.max(epoch);
        for endpoint in slice.endpoints.into_iter().flatten() {
            let uid = endpoint.target_ref.and_then(|target| target.uid);
            route.endpoints.extend(endpoint.addresses.into_iter().map(|address| (address, uid.clone())));
        }
    }
    Ok(route)
}

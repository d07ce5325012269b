//! Describes the member that a fault concerns, for every system: the primary, unless the fault is one of a standby.

use anyhow::{Context, Result};
use api::names::{self, paths};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;

use crate::cluster::Cluster;
use crate::scenarios::control::find_operator;
use crate::snapshot::Member;
use crate::world::World;

/// What faults need to know about a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Victim {
    pub(crate) namespace: String,
    pub(crate) pod: String,
    pub(crate) node: String,
    /// The container with PostgreSQL.
    pub(crate) container: String,
    /// That container's identifier with the runtime.
    pub(crate) container_id: String,
    /// PGDATA in that container.
    pub(crate) pgdata: String,
    /// The process that decides about roles: a shell pattern for its command line, with blanks between arguments.
    pub(crate) agent: String,
    /// PID 1 of the container, in the same way.
    pub(crate) supervisor: String,
    /// The operator, if the system has one.
    pub(crate) operator: Option<Operator>,
    /// The objects of a Matriarch cluster; none for other systems.
    pub(crate) objects: Option<Objects>,
}

/// Names of the objects that the operator and the members write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Objects {
    /// The PostgresCluster.
    pub(crate) cluster: String,
    /// The Lease that holds its record.
    pub(crate) lease: String,
    /// The Service that leads to the primary.
    pub(crate) write_service: String,
    /// The EndpointSlice of that Service.
    pub(crate) slice: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Operator {
    /// Namespace of its Deployment.
    pub(crate) namespace: String,
    /// Its Deployment.
    pub(crate) name: String,
    /// File name of its program.
    pub(crate) program: String,
}

impl Operator {
    /// The operator of Matriarch, wherever its chart is installed.
    pub(crate) async fn find(world: &World) -> Result<Self> {
        let operator = find_operator(world).await?;
        let container = operator.spec.template.spec.as_ref().and_then(|pod| pod.containers.first());
        let program = container.and_then(|container| container.command.as_ref()?.first()).map(String::as_str);
        let program = program.unwrap_or("matriarch-operator");
        Ok(Self {
            namespace: operator.namespace().unwrap_or_default(),
            name: operator.name_any(),
            program: program.rsplit('/').next().unwrap_or(program).to_owned(),
        })
    }
}

impl Victim {
    /// A member of a Matriarch cluster, without its operator.
    pub(crate) fn of(cluster: &Cluster, member: &Member) -> Result<Self> {
        Ok(Self {
            namespace: cluster.namespace.clone(),
            pod: member.name.clone(),
            node: member.node.clone().with_context(|| format!("{} has no node", member.name))?,
            container: names::CONTAINER.to_owned(),
            container_id: member
                .container
                .clone()
                .with_context(|| format!("{} has no container", member.name))?,
            pgdata: paths::PGDATA.to_owned(),
            agent: "*matriarch-agent' 'run*".to_owned(),
            supervisor: "*matriarch-agent' 'supervise*".to_owned(),
            operator: None,
            objects: Some(Objects {
                cluster: cluster.name.clone(),
                lease: names::lease(&cluster.name),
                write_service: cluster.write_service.clone(),
                slice: names::endpoint_slice(&cluster.write_service, "ipv4"),
            }),
        })
    }
}

impl Victim {
    /// Another member: a standby, as long as this one is the primary.
    pub(crate) async fn standby(&self, world: &World) -> Result<Self> {
        let other = self.members(world).await?.into_iter().find_map(|pod| {
            let name = pod.name_any();
            let statuses = pod.status?.container_statuses.unwrap_or_default();
            let container = statuses.into_iter().find(|status| status.name == self.container)?;
            (name != self.pod).then_some((name, pod.spec?.node_name?, container.container_id?))
        });
        let (pod, node, container_id) = other.context("there is no other member")?;
        Ok(Self { pod, node, container_id, ..self.clone() })
    }

    /// The objects of a Matriarch cluster; an error for other systems.
    pub(super) fn objects(&self) -> Result<&Objects> {
        self.objects.as_ref().context("it has no PostgresCluster")
    }

    async fn members(&self, world: &World) -> Result<Vec<Pod>> {
        let pods = world.api::<Pod>(&self.namespace).list(&ListParams::default()).await;
        let pods = pods.context("list the members")?.items;
        let has = |pod: &Pod| {
            pod.spec.as_ref().is_some_and(|spec| spec.containers.iter().any(|it| it.name == self.container))
        };
        Ok(pods.into_iter().filter(has).collect())
    }
}

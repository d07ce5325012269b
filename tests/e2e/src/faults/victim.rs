//! Describes the member that a fault hits, usually the primary, in a Matriarch or a Patroni cluster.

use anyhow::{Context, Result};
use api::names::{self, paths};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;

use crate::cluster::Cluster;
use crate::scenarios::control::find_operator;
use crate::snapshot::MemberPod;
use crate::world::E2eWorld;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Victim {
    pub(crate) namespace: String,
    pub(crate) pod: String,
    pub(crate) node: String,
    /// The ID of the PostgreSQL container, as assigned by the container runtime.
    pub(crate) container_id: String,
    /// PGDATA in the PostgreSQL container.
    pub(crate) pgdata: String,
    /// A shell pattern for the command line (arguments joined by spaces) of our agent, or of Patroni.
    pub(crate) agent: String,
    /// A shell pattern for the command line of the container's PID 1.
    pub(crate) supervisor: String,
    /// The operator's Deployment. May be `None` if the fault does not involve an operator.
    pub(crate) operator: Option<OperatorDeployment>,
    /// The objects of a Matriarch cluster, or `None` for Patroni.
    pub(crate) objects: Option<ObjectNames>,
}

/// Names of the objects that the operator and the members write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectNames {
    pub(crate) cluster: String,
    pub(crate) lease: String,
    pub(crate) write_service: String,
    /// The EndpointSlice of the write Service.
    pub(crate) slice: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OperatorDeployment {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The file name of the operator's executable.
    pub(crate) program: String,
}

impl OperatorDeployment {
    pub(crate) async fn find(world: &E2eWorld) -> Result<Self> {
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
    /// Describes a member of a Matriarch cluster. The caller fills in `operator` if the fault needs it.
    pub(crate) fn of(cluster: &Cluster, member: &MemberPod) -> Result<Self> {
        let name = &member.name;
        Ok(Self {
            namespace: cluster.namespace.clone(),
            pod: name.clone(),
            node: member.node.clone().with_context(|| format!("{name} has no node"))?,
            container_id: member.container.clone().with_context(|| format!("{name} has no container"))?,
            pgdata: paths::PGDATA.to_owned(),
            agent: "*matriarch-agent' 'run*".to_owned(),
            supervisor: "*matriarch-agent' 'supervise*".to_owned(),
            operator: None,
            objects: Some(ObjectNames {
                cluster: cluster.name.clone(),
                lease: names::lease(&cluster.name),
                write_service: cluster.write_service.clone(),
                slice: format!("{}-ipv4", cluster.write_service),
            }),
        })
    }

    /// Returns any other member. The result is a standby as long as `self` is the primary.
    pub(crate) async fn standby(&self, world: &E2eWorld) -> Result<Self> {
        let pods = world.api::<Pod>(&self.namespace).list(&ListParams::default()).await;
        // The pods of test clients have no PostgreSQL container, so `member.container?` skips them.
        let other = pods.context("list the members")?.iter().map(MemberPod::from).find_map(|member| {
            (member.name != self.pod).then_some((member.name, member.node?, member.container?))
        });
        let (pod, node, container_id) = other.context("there is no other member")?;
        Ok(Self { pod, node, container_id, ..self.clone() })
    }

    pub(super) fn objects(&self) -> Result<&ObjectNames> {
        self.objects.as_ref().context("the system has no PostgresCluster")
    }
}

//! `spec.services`: the Services that clients connect to.
//!
//! A Service takes named fields and no free template, because a selector would break K1, and `externalIPs`
//! can capture other traffic.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::Display;

use crate::{Size, names, schema, size::cel_at_least};

/// The Services of a cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.write.name) || !has(self.read.name) || self.write.name != self.read.name")
        .message("services: write.name and read.name must differ")
)]
pub struct Services {
    /// The Service that routes to the primary.
    #[serde(default)]
    pub write: WriteService,

    /// The Service that routes to the standbys.
    #[serde(default)]
    pub read: ReadService,

    /// The Service `<cluster>-pgproxy`, which exists with `spec.proxy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<ServiceOptions>,

    /// The Service `<cluster>-pgproxy-read`, which exists with `spec.proxy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_read: Option<ServiceOptions>,

    /// More names for the certificates of members and proxies, such as that of a load balancer. A change
    /// restarts nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 253)))]
    pub dns_names: Vec<String>,

    /// The `ipFamilyPolicy` of these Services. By default, each Service is single-stack and gets one address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_family_policy: Option<IpFamilyPolicy>,
}

impl Services {
    /// Whether the write or the read Service of `cluster` is called `name`.
    pub fn has_name(&self, cluster: &str, name: &str) -> bool {
        self.write_name(cluster) == name || self.read_name(cluster) == name
    }

    /// The name of a Service of the session proxy that the write or the read Service has taken, if any.
    pub fn taken_proxy_name(&self, cluster: &str) -> Option<String> {
        names::proxy_services(cluster).into_iter().find(|name| self.has_name(cluster, name))
    }

    /// The name of the Service that routes to the primary.
    pub fn write_name(&self, cluster: &str) -> String {
        self.write.name.clone().unwrap_or_else(|| names::write_service(cluster))
    }

    /// The name of the Service that routes to the standbys.
    pub fn read_name(&self, cluster: &str) -> String {
        self.read.name.clone().unwrap_or_else(|| names::read_service(cluster))
    }
}

/// How many IP families a Service has. By default, it is single-stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
pub enum IpFamilyPolicy {
    /// Only the primary IP family of the Kubernetes cluster.
    SingleStack,
    /// IPv4 and IPv6, if the Kubernetes cluster supports both.
    PreferDualStack,
    /// IPv4 and IPv6.
    RequireDualStack,
}

/// The Service that routes to the primary.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WriteService {
    /// Name of the Service, `<cluster>-pgwrite` when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 58))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("services.write.name: write a DNS label that begins with a letter, such as pgwrite"))]
    pub name: Option<String>,

    /// The fields that pass to the Service.
    #[serde(flatten)]
    pub options: ServiceOptions,
}

/// The Service that routes to the standbys.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReadService {
    /// Name of the Service, `<cluster>-pgread` when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 58))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("services.read.name: write a DNS label that begins with a letter, such as pgread"))]
    pub name: Option<String>,

    /// How far a standby may lag behind the primary and still get connections from this Service.
    #[serde(default = "default_max_lag")]
    #[x_kube(validation = Rule::new(cel_at_least("0")).message("services.read.maxLag: write a size such as 16Mi"))]
    pub max_lag: Size,

    /// Whether this Service routes to the primary too.
    #[serde(default)]
    pub include_master: bool,

    /// The fields that pass to the Service.
    #[serde(flatten)]
    pub options: ServiceOptions,
}

impl Default for ReadService {
    fn default() -> Self {
        Self {
            name: None,
            max_lag: default_max_lag(),
            include_master: false,
            options: ServiceOptions::default(),
        }
    }
}

/// PostgreSQL's default size of one WAL segment.
fn default_max_lag() -> Size {
    Size::from_mebibytes(16)
}

/// The fields that pass to a Service.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.loadBalancerClass) || self.type == 'LoadBalancer'")
        .message("loadBalancerClass: needs type: LoadBalancer; write that, or remove the field"),
    validation = Rule::new("!has(self.loadBalancerSourceRanges) || self.type == 'LoadBalancer'")
        .message("loadBalancerSourceRanges: needs type: LoadBalancer; write that, or remove the field"),
    validation = Rule::new("!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'")
        .message("externalTrafficPolicy: needs type: NodePort or LoadBalancer; write one of them, or remove the field"),
    validation = Rule::new("!has(self.nodePort) || self.type != 'ClusterIP'")
        .message("nodePort: needs type: NodePort or LoadBalancer; write one of them, or remove the field"),
)]
pub struct ServiceOptions {
    /// How the Service is published.
    #[serde(default, rename = "type")]
    pub type_: ServiceType,

    /// Annotations of the Service, for example to configure a load balancer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::string_map")]
    pub annotations: BTreeMap<String, String>,

    /// Labels of the Service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::string_map")]
    pub labels: BTreeMap<String, String>,

    /// Which implementation provides the load balancer. A change takes effect when you delete the Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 317))]
    pub load_balancer_class: Option<String>,

    /// The networks that the load balancer admits, such as `10.20.0.0/16`. By default, it admits all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 64)))]
    pub load_balancer_source_ranges: Vec<String>,

    /// `Local` keeps the client's address, but a failover then also waits for the load balancer's health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<ExternalTrafficPolicy>,

    /// The port on the nodes. By default, Kubernetes chooses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub node_port: Option<i32>,
}

/// Which nodes accept connections from outside of Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
pub enum ExternalTrafficPolicy {
    /// All nodes.
    Cluster,
    /// Only those with a pod that the Service routes to.
    Local,
}

/// How a Service is published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
pub enum ServiceType {
    /// Within the Kubernetes cluster.
    #[default]
    ClusterIP,
    /// On a port of every node.
    NodePort,
    /// By a load balancer.
    LoadBalancer,
}

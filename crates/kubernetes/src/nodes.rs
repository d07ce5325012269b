//! Reads nodes, and finds out which node a local volume is tied to (K14).
//!
//! Nodes and PersistentVolumes are cluster-scoped, so an operator that is limited to some namespaces may lack
//! the right to read them. A failed read gives `NodeLookup::Unknown`. Only a 404 proves that a node is gone.

use k8s_openapi::api::core::v1::{Node, NodeSelectorRequirement, PersistentVolume};
use kube::{Resource, api::ListParams};
use serde::de::DeserializeOwned;

use crate::{call::Calls, checked_api::CheckedApi};

/// An administrator or a cloud controller sets this taint to confirm that a node and its pods are down.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// The label with a node's zone. Newer versions of Kubernetes copy it to the node's pods.
pub const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";
/// Labels by which storage drivers tie a volume to one node. The value is the node's name or its host name.
const HOST_LABELS: [&str; 5] = [
    HOST,
    "topology.topolvm.io/node",
    "topology.topolvm.cybozu.com/node",
    "openebs.io/nodename",
    "topology.hostpath.csi/node",
];

/// The one host that a volume can be used on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeHost {
    pub label: String,
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeLookup {
    Known(NodeFacts),
    Missing,
    Unknown,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFacts {
    pub zone: Option<String>,
    pub out_of_service: bool,
    /// The kubelet has stopped reporting, so the state of its containers is out of date.
    pub silent: bool,
    /// The memory that is available to pods, as a Kubernetes quantity.
    pub allocatable_memory: Option<String>,
}

impl NodeFacts {
    pub fn of(node: &Node) -> Self {
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
        let allocatable = node.status.as_ref().and_then(|status| status.allocatable.as_ref());
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        Self {
            silent: conditions.any(|it| it.type_ == "Ready" && it.status == "Unknown"),
            zone: node.metadata.labels.as_ref().and_then(|labels| labels.get(ZONE)).cloned(),
            out_of_service: taints.into_iter().flatten().any(|taint| taint.key == OUT_OF_SERVICE),
            allocatable_memory: allocatable.and_then(|all| all.get("memory")).map(|memory| memory.0.clone()),
        }
    }
}

/// The only host on which a volume can be used; `None` if the volume is not tied to one host.
fn pinned_host(volume: &PersistentVolume) -> Option<VolumeHost> {
    let terms = &volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
    // The selector's terms are alternatives, so the volume is pinned only if all name the same single host.
    let mut hosts = terms.iter().map(|term| {
        let names_host =
            |one: &&NodeSelectorRequirement| HOST_LABELS.contains(&one.key.as_str()) && one.operator == "In";
        let of_host = term.match_expressions.iter().flatten().find(names_host)?;
        match of_host.values.as_deref() {
            Some([host]) => Some(VolumeHost { label: of_host.key.clone(), name: host.clone() }),
            _ => None,
        }
    });
    let first = hosts.next()??;
    hosts.all(|host| host.as_ref() == Some(&first)).then_some(first)
}

impl Calls {
    pub async fn get_node(&self, name: &str) -> NodeLookup {
        match self.get_cluster_wide::<Node>("get node", name).await {
            Some(Some(node)) => NodeLookup::Known(NodeFacts::of(&node)),
            Some(None) => NodeLookup::Missing,
            None => NodeLookup::Unknown,
        }
    }

    /// Finds the node whose label `host.label` has the value `host.name`, which may differ from the node's
    /// name. Returns `Missing` only if no node has this label value and no node is named `host.name`.
    pub async fn get_node_by_host(&self, host: &VolumeHost) -> NodeLookup {
        let VolumeHost { label, name: host } = host;
        let params = ListParams {
            label_selector: Some(format!("{label}={host}")),
            limit: Some(2),
            ..ListParams::default()
        };
        let api = CheckedApi::<Node>::all(self.client().clone());
        match self.send("list nodes", api.list(&params)).await.map(|list| list.items) {
            Ok(nodes) => match nodes.as_slice() {
                [node] => NodeLookup::Known(NodeFacts::of(node)),
                [] if self.get_node(host).await == NodeLookup::Missing => NodeLookup::Missing,
                _ => NodeLookup::Unknown,
            },
            Err(error) => {
                tracing::debug!(host, error = error.message(), "cannot read the node of a host");
                NodeLookup::Unknown
            }
        }
    }

    /// The only host that can use the volume; `None` if the volume is not tied to one host or cannot be read.
    pub async fn get_volume_host(&self, name: &str) -> Option<VolumeHost> {
        pinned_host(&self.get_cluster_wide("get volume", name).await??)
    }

    /// `None` if the read failed, `Some(None)` if there is no such object.
    async fn get_cluster_wide<K>(&self, call: &'static str, name: &str) -> Option<Option<K>>
    where
        K: Resource<DynamicType = (), Scope = kube::core::ClusterResourceScope>
            + Clone
            + DeserializeOwned
            + std::fmt::Debug,
    {
        let api = CheckedApi::<K>::all(self.client().clone());
        match self.send(call, api.get_opt(name)).await {
            Ok(found) => Some(found),
            Err(error) => {
                tracing::debug!(call, name, error = error.message(), "cannot read a cluster-wide object");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{NodeLookup, VolumeHost, pinned_host};
    use crate::mock::{MockResponse, mock_calls};
    use k8s_openapi::api::core::v1::PersistentVolume;
    use serde_json::{Value, json};

    async fn lookup_by_name(answer: MockResponse) -> NodeLookup {
        let (calls, _) = mock_calls(move |_| answer.clone());
        calls.get_node("n").await
    }

    #[tokio::test(start_paused = true)]
    async fn k14_only_a_404_proves_that_a_node_is_missing() {
        assert_eq!(lookup_by_name(MockResponse::status(404, "NotFound")).await, NodeLookup::Missing);
        for code in [401, 403, 429, 500, 503] {
            assert_eq!(lookup_by_name(MockResponse::status(code, "X")).await, NodeLookup::Unknown, "{code}");
        }
        assert_eq!(lookup_by_name(MockResponse::Silence).await, NodeLookup::Unknown);
        let node = json!({"metadata": {"name": "n", "labels": {"topology.kubernetes.io/zone": "a"}},
            "spec": {"taints": [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]},
            "status": {"allocatable": {"memory": "4Gi"}}});
        let NodeLookup::Known(facts) = lookup_by_name(MockResponse::Json(200, node)).await else { panic!() };
        assert!(facts.out_of_service && facts.zone.as_deref() == Some("a"));
    }

    fn host(label: &str, name: &str) -> VolumeHost {
        VolumeHost { label: label.to_owned(), name: name.to_owned() }
    }

    async fn lookup_by_host(list: MockResponse, by_name: MockResponse) -> NodeLookup {
        let (calls, log) = mock_calls(move |request| match request.path.as_str() {
            "/api/v1/nodes" => list.clone(),
            _ => by_name.clone(),
        });
        let seen = calls.get_node_by_host(&host("kubernetes.io/hostname", "h")).await;
        let request = log.lock().unwrap()[0].clone();
        assert!(request.query.contains("kubernetes.io%2Fhostname%3Dh"), "{}", request.query);
        seen
    }

    fn nodes(names: &[&str]) -> MockResponse {
        let items: Vec<Value> = names
            .iter()
            .map(|name| json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": "h"}}}))
            .collect();
        MockResponse::Json(
            200,
            json!({"kind": "NodeList", "apiVersion": "v1", "metadata": {}, "items": items}),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn k14_a_host_is_found_by_its_label_not_by_the_nodes_name() {
        let missing = || MockResponse::status(404, "NotFound");
        let there = NodeLookup::Known(super::NodeFacts::default());
        assert_eq!(lookup_by_host(nodes(&["ip-10-0-0-7.internal"]), missing()).await, there);
        assert_eq!(lookup_by_host(nodes(&["a", "b"]), missing()).await, NodeLookup::Unknown, "ambiguous");
        assert_eq!(lookup_by_host(nodes(&[]), missing()).await, NodeLookup::Missing);
        let unlabeled = MockResponse::Json(200, json!({"metadata": {"name": "h"}}));
        assert_eq!(lookup_by_host(nodes(&[]), unlabeled).await, NodeLookup::Unknown);
        assert_eq!(lookup_by_host(nodes(&[]), MockResponse::status(403, "X")).await, NodeLookup::Unknown);
        for refused in [MockResponse::status(403, "X"), MockResponse::status(503, "X"), MockResponse::Silence]
        {
            assert_eq!(lookup_by_host(refused, missing()).await, NodeLookup::Unknown);
        }
    }

    fn volume(terms: &Value) -> PersistentVolume {
        serde_json::from_value(
            json!({"metadata": {"name": "v"}, "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}}),
        )
        .unwrap()
    }

    #[test]
    fn k14_only_a_volume_that_cannot_leave_its_host_is_pinned() {
        let term = |key: &str, values: Value| json!({"matchExpressions": [{"key": key, "operator": "In", "values": values}]});
        let pinned = |values: Value| term("kubernetes.io/hostname", values);
        let zone = term("topology.kubernetes.io/zone", json!(["a"]));
        for label in ["kubernetes.io/hostname", "topology.topolvm.io/node", "openebs.io/nodename"] {
            let local = volume(&json!([term(label, json!(["n1"]))]));
            assert_eq!(pinned_host(&local), Some(host(label, "n1")));
        }
        assert_eq!(pinned_host(&volume(&json!([pinned(json!(["n1", "n2"]))]))), None);
        assert_eq!(pinned_host(&volume(&json!([pinned(json!(["n1"])), zone]))), None);
        assert_eq!(pinned_host(&volume(&json!([zone]))), None);
        assert_eq!(pinned_host(&PersistentVolume::default()), None);
    }
}

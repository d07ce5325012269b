//! Gives each test its own namespace in the API server, with functions to read and write objects there.

use std::path::PathBuf;
use std::time::Duration;

use api::{PostgresCluster, PostgresClusterStatus, names};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::GroupVersionKind;
use kube::discovery::ApiResource;
use kube::{Client, Config, ResourceExt as _};
use kubernetes::client::{for_calls, for_watches};
use kubernetes::record::{RecordRead, RecordSnapshot, RecordStore};
use kubernetes::{Calls, Object};
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use crate::wait;

pub const KUBECONFIG: &str = "MATRIARCH_API_SERVER_KUBECONFIG";
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The user that the operator under test runs as. It has only the rights that the Helm chart grants.
pub const IDENTITY: &str = "system:serviceaccount:matriarch-system:matriarch-operator";

#[derive(Clone)]
pub struct OperatorWorld {
    /// Makes API calls as the administrator, or as the user given to [`Self::as_user`].
    pub calls: Calls,
    pub namespace: String,
}

pub async fn administrator_config() -> Config {
    let path = std::env::var_os(KUBECONFIG).map(PathBuf::from);
    let path = path.unwrap_or_else(|| {
        panic!("{KUBECONFIG} names no API server; these tests are run by `cargo xtask test operator`")
    });
    let kubeconfig = Kubeconfig::read_from(&path).expect("a kubeconfig");
    Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await.expect("a kubeconfig")
}

pub async fn operator_config() -> Config {
    config_of(IDENTITY).await
}

async fn config_of(user: &str) -> Config {
    let mut config = administrator_config().await;
    config.auth_info.impersonate = Some(user.to_owned());
    config
}

/// The root of the checkout.
pub fn tree() -> PathBuf {
    // Cargo runs tests in their package's directory.
    PathBuf::from("../..")
}

impl OperatorWorld {
    /// Creates a namespace with the prefix `name`. The first call also installs CRDs, RBAC and policies.
    pub async fn new(name: &str) -> Self {
        static INSTALLED: OnceCell<()> = OnceCell::const_new();
        let config = administrator_config().await;
        let client = Client::try_from(for_calls(config, CALL_TIMEOUT)).expect("a client");
        INSTALLED.get_or_init(|| install_once(client.clone())).await;
        let namespace: Namespace =
            serde_json::from_value(json!({"metadata": {"generateName": format!("{name}-")}})).unwrap();
        let made = Api::all(client.clone()).create(&PostParams::default(), &namespace).await.unwrap();
        let world = Self { calls: Calls::new(client, CALL_TIMEOUT), namespace: made.name_any() };
        // The API server refuses pods until the controller manager has created this ServiceAccount.
        world.wait_for_object(&SERVICE_ACCOUNT, "default").await;
        world
    }

    /// Returns a view of the same namespace with the rights of another user.
    pub async fn as_user(&self, user: &str) -> Self {
        let client = Client::try_from(for_calls(config_of(user).await, CALL_TIMEOUT)).expect("a client");
        Self { calls: Calls::new(client, CALL_TIMEOUT), namespace: self.namespace.clone() }
    }

    /// Returns a view of the same namespace with the rights of a ServiceAccount in it.
    pub async fn as_account(&self, name: &str) -> Self {
        self.as_user(&format!("system:serviceaccount:{}:{name}", self.namespace)).await
    }

    pub async fn namespace_uid(&self) -> String {
        let all = Api::<Namespace>::all(self.calls.client().clone());
        all.get(&self.namespace).await.unwrap().uid().unwrap()
    }

    pub fn api<K: Object>(&self) -> Api<K> {
        Api::namespaced(self.calls.client().clone(), &self.namespace)
    }

    pub fn dynamic(&self, kind: &ResourceKind) -> Api<DynamicObject> {
        Api::namespaced_with(self.calls.client().clone(), &self.namespace, &kind.resource())
    }

    pub async fn all(&self, kind: &ResourceKind) -> Vec<Value> {
        let list = self.dynamic(kind).list(&ListParams::default()).await.unwrap();
        list.items.into_iter().map(|object| serde_json::to_value(object).unwrap()).collect()
    }

    pub async fn get(&self, kind: &ResourceKind, name: &str) -> Option<Value> {
        let object = self.dynamic(kind).get_opt(name).await.unwrap();
        object.map(|object| serde_json::to_value(object).unwrap())
    }

    pub async fn delete(&self, kind: &ResourceKind, name: &str) {
        self.dynamic(kind).delete(name, &DeleteParams::default()).await.unwrap();
    }

    pub async fn merge(&self, kind: &ResourceKind, name: &str, patch: &Value) {
        let api = self.dynamic(kind);
        api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
    }

    pub async fn merge_status(&self, kind: &ResourceKind, name: &str, status: &Value) -> kube::Result<()> {
        let patch = Patch::Merge(json!({"status": status}));
        self.dynamic(kind).patch_status(name, &PatchParams::default(), &patch).await.map(drop)
    }

    pub async fn create_object(&self, kind: &ResourceKind, object: Value) {
        let object: DynamicObject = serde_json::from_value(object).unwrap();
        self.dynamic(kind).create(&PostParams::default(), &object).await.unwrap();
    }

    pub async fn object_uid(&self, kind: &ResourceKind, name: &str) -> Option<String> {
        self.dynamic(kind).get_opt(name).await.unwrap()?.uid()
    }

    pub async fn wait_for_object(&self, kind: &ResourceKind, name: &str) {
        let what = format!("{} {name} exists", kind.kind);
        wait::until(&what, async || self.get(kind, name).await.map(drop).ok_or("missing")).await;
    }

    pub async fn wait_for_replacement(&self, kind: &ResourceKind, name: &str, old: Option<String>) {
        wait::until(&format!("another {} {name}", kind.kind), async || {
            let uid = self.object_uid(kind, name).await;
            if uid.is_some() && uid != old { Ok(()) } else { Err(uid) }
        })
        .await;
    }

    pub async fn wait_until_gone(&self, kind: &ResourceKind, name: &str) {
        wait::until(&format!("{} {name} is gone", kind.kind), async || {
            self.get(kind, name).await.map_or(Ok(()), |there| Err(there["metadata"].clone()))
        })
        .await;
    }

    pub async fn create(&self, name: &str, spec: Value) -> PostgresCluster {
        self.create_from_manifest(&json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
            "metadata": {"name": name}, "spec": spec}))
            .await
    }

    pub async fn create_from_manifest(&self, manifest: &Value) -> PostgresCluster {
        let cluster: PostgresCluster = serde_json::from_value(manifest.clone()).unwrap();
        self.api().create(&PostParams::default(), &cluster).await.unwrap()
    }

    /// Applies a merge patch to a cluster's spec.
    pub async fn edit(&self, name: &str, spec: Value) -> PostgresCluster {
        let patch = json!({"spec": spec});
        self.api().patch(name, &PatchParams::default(), &Patch::Merge(&patch)).await.unwrap()
    }

    pub async fn cluster(&self, name: &str) -> PostgresCluster {
        self.api().get(name).await.unwrap()
    }

    pub async fn status(&self, name: &str) -> PostgresClusterStatus {
        self.cluster(name).await.status.unwrap_or_default()
    }

    /// Returns the status, reason and message of a condition, or empty strings if it is missing.
    pub async fn condition(&self, name: &str, type_: &str) -> (String, String, String) {
        let status = self.status(name).await;
        let found = status.operator.conditions.into_iter().find(|condition| condition.type_ == type_);
        found.map_or_else(<_>::default, |found| (found.status, found.reason, found.message))
    }

    /// Waits until the condition `type_` has this status and matches every string in `pieces`. A string
    /// matches if it equals the condition's reason or occurs in the message.
    pub async fn wait_for_condition(&self, name: &str, type_: &str, status: &str, pieces: &[&str]) -> String {
        let what = format!("{type_}={status} with {pieces:?}");
        wait::until(&what, async || {
            let (is, reason, message) = self.condition(name, type_).await;
            let fits = is == status && pieces.iter().all(|piece| message.contains(piece) || reason == *piece);
            if fits { Ok(message) } else { Err((is, reason, message)) }
        })
        .await
    }

    /// Waits until the cluster is healthy in its newest generation: all members are ready, all standbys are
    /// in the electorate, and no change is in progress.
    pub async fn wait_until_healthy(&self, name: &str) -> PostgresCluster {
        wait::until("a healthy cluster", async || {
            let cluster = self.cluster(name).await;
            let status = cluster.status.clone().unwrap_or_default();
            let current = status.operator.observed_generation == cluster.metadata.generation;
            let all = status.operator.ready_instances == Some(cluster.spec.instances)
                && status.operator.instances == Some(cluster.spec.instances);
            let standbys = status.operator.electorates.last().map(|electorate| electorate.members.len());
            let spares = cluster.spec.pools.iter().filter(|pool| !pool.role.is_passive());
            let electable = cluster.spec.instances + spares.map(|pool| pool.instances).sum::<i32>();
            let complete = standbys.map(|count| count + 1) == usize::try_from(electable).ok();
            let well = current && all && complete && status.operator.phase == Some(api::Phase::Healthy);
            if well { Ok(cluster) } else { Err(status) }
        })
        .await
    }

    /// Returns the pods of all pools of a cluster, sorted by name.
    pub async fn pods(&self, cluster: &str) -> Vec<Pod> {
        let selector = format!("{}={cluster},{}", names::labels::CLUSTER, names::labels::POOL);
        let mut pods = self.calls.list::<Pod>(&self.namespace, &selector).await.unwrap();
        pods.sort_by_key(kube::ResourceExt::name_any);
        pods
    }

    pub async fn pod_uids(&self, cluster: &str) -> Vec<Option<String>> {
        self.pods(cluster).await.iter().map(kube::ResourceExt::uid).collect()
    }

    pub async fn wait_for_record(&self, cluster: &str) -> RecordSnapshot {
        wait::until("the record", async || match self.record(cluster).await {
            RecordRead::Known(record) => Ok(record),
            other => Err(other),
        })
        .await
    }

    pub async fn assert_record_stays_missing(&self, cluster: &str, during: Duration) {
        wait::always(during, "no record", async || match self.record(cluster).await {
            RecordRead::Missing | RecordRead::Awaited(_) => Ok(()),
            other => Err(other),
        })
        .await;
    }

    pub async fn record(&self, cluster: &str) -> RecordRead {
        self.records(cluster).read().await
    }

    pub fn records(&self, cluster: &str) -> RecordStore {
        RecordStore::new(self.calls.clone(), &self.namespace, names::lease(cluster))
    }
}

/// A kind of object, for untyped access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceKind {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub plural: &'static str,
}

impl ResourceKind {
    const fn new(
        group: &'static str,
        version: &'static str,
        kind: &'static str,
        plural: &'static str,
    ) -> Self {
        Self { group, version, kind, plural }
    }

    fn resource(self) -> ApiResource {
        let gvk = GroupVersionKind::gvk(self.group, self.version, self.kind);
        ApiResource::from_gvk_with_plural(&gvk, self.plural)
    }
}

pub const CLUSTER: ResourceKind =
    ResourceKind::new("matriarch.dev", "v1alpha1", "PostgresCluster", "postgresclusters");
pub const SERVICE_ACCOUNT: ResourceKind = ResourceKind::new("", "v1", "ServiceAccount", "serviceaccounts");
pub const ROLE: ResourceKind = ResourceKind::new("rbac.authorization.k8s.io", "v1", "Role", "roles");
pub const ROLE_BINDING: ResourceKind =
    ResourceKind::new("rbac.authorization.k8s.io", "v1", "RoleBinding", "rolebindings");
pub const SECRET: ResourceKind = ResourceKind::new("", "v1", "Secret", "secrets");
pub const SERVICE: ResourceKind = ResourceKind::new("", "v1", "Service", "services");
pub const CONFIG_MAP: ResourceKind = ResourceKind::new("", "v1", "ConfigMap", "configmaps");
pub const LEASE: ResourceKind = ResourceKind::new("coordination.k8s.io", "v1", "Lease", "leases");
pub const SLICE: ResourceKind =
    ResourceKind::new("discovery.k8s.io", "v1", "EndpointSlice", "endpointslices");
pub const BUDGET: ResourceKind =
    ResourceKind::new("policy", "v1", "PodDisruptionBudget", "poddisruptionbudgets");
pub const NETWORK_POLICY: ResourceKind =
    ResourceKind::new("networking.k8s.io", "v1", "NetworkPolicy", "networkpolicies");
pub const STATEFUL_SET: ResourceKind = ResourceKind::new("apps", "v1", "StatefulSet", "statefulsets");
pub const DEPLOYMENT: ResourceKind = ResourceKind::new("apps", "v1", "Deployment", "deployments");
pub const CLAIM: ResourceKind =
    ResourceKind::new("", "v1", "PersistentVolumeClaim", "persistentvolumeclaims");
pub const POD: ResourceKind = ResourceKind::new("", "v1", "Pod", "pods");

/// Every kind of object that a cluster consists of.
pub const KINDS: [ResourceKind; 14] = [
    CLUSTER,
    SERVICE_ACCOUNT,
    ROLE,
    ROLE_BINDING,
    SECRET,
    SERVICE,
    CONFIG_MAP,
    LEASE,
    SLICE,
    BUDGET,
    NETWORK_POLICY,
    STATEFUL_SET,
    CLAIM,
    POD,
];

/// `cargo xtask` starts a process for each test, and gives them a common directory.
async fn install_once(client: Client) {
    let Some(shared) = std::env::var_os("MATRIARCH_SHARED").map(PathBuf::from) else {
        return install(client).await;
    };
    let lock = std::fs::File::create(shared.join("install.lock")).unwrap();
    lock.lock().unwrap();
    if !shared.join("installed").exists() {
        install(client).await;
        std::fs::write(shared.join("installed"), "").unwrap();
    }
}

/// Installs the CRDs, the operator's RBAC and the admission policies, and waits until all are in effect.
async fn install(client: Client) {
    let params = PatchParams::apply("tests").force();
    for entry in std::fs::read_dir(tree().join("crds")).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        let crd: CustomResourceDefinition = serde_yaml::from_str(&text).unwrap();
        let api = Api::<CustomResourceDefinition>::all(client.clone());
        api.patch(&crd.name_any(), &params, &Patch::Apply(&crd)).await.expect("the definition is accepted");
        wait::until("an established definition", async || {
            let there = api.get(&crd.name_any()).await.map_err(|error| error.to_string())?;
            let conditions = there.status.and_then(|status| status.conditions).unwrap_or_default();
            let is = |type_: &str| {
                conditions.iter().any(|condition| condition.type_ == type_ && condition.status == "True")
            };
            if is("Established") { Ok(()) } else { Err(format!("{conditions:?}")) }
        })
        .await;
    }
    for object in cluster_wide() {
        let (group, version) = object["apiVersion"].as_str().unwrap().rsplit_once('/').unwrap_or(("", "v1"));
        let kind = object["kind"].as_str().unwrap();
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
        let api: Api<DynamicObject> = Api::all_with(client.clone(), &resource);
        let name = object["metadata"]["name"].as_str().unwrap();
        api.patch(name, &params, &Patch::Apply(&object)).await.unwrap();
    }
    let operator = Client::try_from(for_watches(operator_config().await)).expect("a client");
    let clusters = Api::<PostgresCluster>::all(operator);
    wait::until("the operator's rights", async || {
        clusters.list(&ListParams::default()).await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    let maps = Api::<ConfigMap>::namespaced(clusters.into_client(), "default");
    let foreign: ConfigMap = serde_json::from_value(json!({"metadata": {"name": "strange"}})).unwrap();
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    wait::until("the admission policies", async || match maps.create(&dry_run, &foreign).await {
        Err(kube::Error::Api(status)) if status.message.contains("ValidatingAdmissionPolicy") => Ok(()),
        other => Err(other.map(drop)),
    })
    .await;
}

/// Renders the chart with Helm, and returns its cluster-wide RBAC objects and admission policies.
fn cluster_wide() -> Vec<Value> {
    let helm = std::env::var_os("MATRIARCH_HELM").unwrap_or_else(|| "helm".into());
    let rendered = std::process::Command::new(helm)
        .args(["template", "matriarch-operator", "--namespace", "matriarch-system"])
        .arg(tree().join("charts/matriarch-operator"))
        .output()
        .expect("helm runs");
    assert!(rendered.status.success(), "{}", String::from_utf8_lossy(&rendered.stderr));
    let text = String::from_utf8(rendered.stdout).unwrap();
    let documents = text.split("\n---").filter_map(|document| serde_yaml::from_str::<Value>(document).ok());
    let kinds = [
        "ClusterRole",
        "ClusterRoleBinding",
        "ValidatingAdmissionPolicy",
        "ValidatingAdmissionPolicyBinding",
    ];
    let objects: Vec<Value> =
        documents.filter(|object| kinds.iter().any(|kind| object["kind"] == *kind)).collect();
    for kind in kinds {
        assert!(objects.iter().any(|object| object["kind"] == kind), "the chart has a {kind}");
    }
    objects
}

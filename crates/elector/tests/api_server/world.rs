//! Gives each test its own namespace on the API server, with service accounts and permissions.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::GroupVersionKind;
use kube::discovery::ApiResource;
use kube::{Client, Config, ResourceExt as _};
use kubernetes::client::for_calls;
use kubernetes::leader_election::ELECTION_ANNOTATION;
use kubernetes::{Calls, Object};
use serde_json::{Value, json};

use crate::WAIT_TIMEOUT;
use crate::process::{Sidecar, command};

const KUBECONFIG: &str = "MATRIARCH_API_SERVER_KUBECONFIG";
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct ElectorWorld {
    pub(crate) calls: Calls,
    pub(crate) namespace: String,
    directory: tempfile::TempDir,
}

fn admin_kubeconfig() -> Value {
    let path = std::env::var_os(KUBECONFIG).map(PathBuf::from);
    let path = path.unwrap_or_else(|| {
        panic!("{KUBECONFIG} names no API server; these tests are run by `cargo xtask test operator`")
    });
    serde_yaml::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

impl ElectorWorld {
    pub(crate) async fn new(name: &str) -> Self {
        let kubeconfig: Kubeconfig = serde_json::from_value(admin_kubeconfig()).unwrap();
        let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await.unwrap();
        let client = Client::try_from(for_calls(config, CALL_TIMEOUT)).unwrap();
        let namespace = json!({"metadata": {"generateName": format!("{name}-")}});
        let namespaces = Api::<Namespace>::all(client.clone());
        let made = namespaces
            .create(&PostParams::default(), &serde_json::from_value(namespace).unwrap())
            .await
            .unwrap();
        let directory = tempfile::tempdir().unwrap();
        let world = Self { calls: Calls::new(client, CALL_TIMEOUT), namespace: made.name_any(), directory };
        // The API server refuses pods until the controller manager has created this ServiceAccount.
        let accounts = world.api::<ServiceAccount>();
        let exists = || async { accounts.get("default").await.map_err(|error| error.to_string()) };
        until("the ServiceAccount default exists", exists).await;
        world
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn administrator(&self) -> PathBuf {
        self.kubeconfig("administrator", None)
    }

    /// Writes a kubeconfig for this namespace. If `user` is `None`, it has the administrator's credentials.
    pub(crate) fn kubeconfig(&self, name: &str, user: Option<Value>) -> PathBuf {
        let mut kubeconfig = admin_kubeconfig();
        kubeconfig["contexts"][0]["context"]["namespace"] = self.namespace.as_str().into();
        if let Some(user) = user {
            kubeconfig["users"][0]["user"] = user;
        }
        let path = self.path(name);
        std::fs::write(&path, kubeconfig.to_string()).unwrap();
        path
    }

    pub(crate) fn api<K: Object>(&self) -> Api<K> {
        Api::namespaced(self.calls.client().clone(), &self.namespace)
    }

    /// Applies an object. Panics if the object has a field that the API server does not know.
    pub(crate) async fn apply(&self, object: &Value) -> Value {
        self.apply_as(object, false).await
    }

    pub(crate) async fn apply_dry_run(&self, object: &Value) -> Value {
        self.apply_as(object, true).await
    }

    async fn apply_as(&self, object: &Value, dry: bool) -> Value {
        let (group, version) = object["apiVersion"].as_str().unwrap().rsplit_once('/').unwrap_or(("", "v1"));
        let kind = object["kind"].as_str().unwrap();
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
        let api: Api<DynamicObject> =
            Api::namespaced_with(self.calls.client().clone(), &self.namespace, &resource);
        let mut params = PatchParams::apply("tests").validation_strict();
        params.dry_run = dry;
        let name = object["metadata"]["name"].as_str().unwrap();
        let applied = api.patch(name, &params, &Patch::Apply(object)).await.unwrap();
        serde_json::to_value(applied).unwrap()
    }

    /// Creates a Lease that looks as if its last holder had released it.
    pub(crate) async fn free_lease(&self, name: &str) {
        let state = json!({"epoch": 1, "renewal": 1, "renewTime": 0}).to_string();
        self.apply(&json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": name, "annotations": {ELECTION_ANNOTATION: state}}, "spec": {}}))
            .await;
    }

    pub(crate) async fn holder(&self, name: &str) -> Option<String> {
        self.api::<Lease>().get_opt(name).await.unwrap()?.spec?.holder_identity
    }

    pub(crate) async fn delete<K: Object>(&self, name: &str) {
        self.api::<K>().delete(name, &DeleteParams::default()).await.unwrap();
    }

    pub(crate) async fn account(&self, name: &str, rules: &Value) {
        self.apply(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}})).await;
        self.allow(name, rules).await;
    }

    /// Sets the RBAC rules of a service account.
    pub(crate) async fn allow(&self, account: &str, rules: &Value) {
        const GROUP: &str = "rbac.authorization.k8s.io";
        let version = format!("{GROUP}/v1");
        self.apply(
            &json!({"apiVersion": version, "kind": "Role", "metadata": {"name": account}, "rules": rules}),
        )
        .await;
        self.apply(&json!({"apiVersion": version, "kind": "RoleBinding", "metadata": {"name": account},
            "roleRef": {"apiGroup": GROUP, "kind": "Role", "name": account},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": self.namespace}]}))
            .await;
    }

    /// A token of a service account. It becomes invalid when the object `bound` is deleted.
    pub(crate) async fn token(&self, account: &str, bound: Option<&Value>) -> String {
        let mut spec = json!({"expirationSeconds": 3600});
        if let Some(bound) = bound {
            spec["boundObjectRef"] = json!({"apiVersion": bound["apiVersion"], "kind": bound["kind"],
                "name": bound["metadata"]["name"], "uid": bound["metadata"]["uid"]});
        }
        let path = format!("/api/v1/namespaces/{}/serviceaccounts/{account}/token", self.namespace);
        let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
        let request = http::Request::post(path).header("content-type", "application/json");
        let request = request.body(body.to_string().into_bytes()).unwrap();
        let answer: Value = self.calls.client().request(request).await.unwrap();
        answer["status"]["token"].as_str().unwrap().to_owned()
    }

    pub(crate) async fn kubeconfig_of(&self, account: &str) -> PathBuf {
        let token = self.token(account, None).await;
        self.kubeconfig(account, Some(json!({"token": token})))
    }
}

impl Sidecar {
    pub(crate) fn start(kubeconfig: &Path, arguments: &[&str]) -> Self {
        let arguments = [&["--http=127.0.0.1:0"], arguments].concat();
        Self::spawn(command(kubeconfig, &arguments), tempfile::tempdir().unwrap())
    }
}

/// Polls until `poll` returns `Ok`. Panics with the last `Err` after the timeout.
pub(crate) async fn until<T, F>(what: &str, mut poll: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, String>>,
{
    let started = Instant::now();
    loop {
        match poll().await {
            Ok(seen) => return seen,
            Err(seen) => assert!(started.elapsed() < WAIT_TIMEOUT, "{what}: {seen}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

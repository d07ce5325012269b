//! Gives scenarios access to the API server and the rig (the local test Kubernetes).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use hyper::http;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod, ServiceAccount};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::Cluster;
use crate::faults::ActiveFaults;
use crate::judge::status::StatusJudge;
use crate::policies::Denial;
use crate::wait;

/// Timeout of one API call. It is long because some calls are proxied to the test client in its pod, which
/// may have to count many rows before it answers.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) struct E2eWorld {
    /// A client with administrator rights.
    pub(crate) client: Client,
    /// The configuration of `client`, from which scenarios derive clients with other credentials.
    pub(crate) config: Config,
    pub(crate) kubeconfig: PathBuf,
    pub(crate) client_image: String,
    /// The root of the checkout, which holds the examples and the charts.
    pub(crate) tree: PathBuf,
    /// Whether other scenarios may run at the same time.
    pub(crate) shares_machine: bool,
    /// Faults that must be ended before the next scenario.
    pub(crate) active_faults: RefCell<ActiveFaults>,
    /// The periods in which a step took longer than its target time. After the scenario, the test runner
    /// prints the members' logs for these periods.
    pub(crate) slow_periods: RefCell<Vec<Range<Timestamp>>>,
    /// Once this is set, the NetworkPolicies in the scenario's namespaces are enforced.
    pub(crate) policy_denial: Cell<Option<Denial>>,
    pub(crate) status_judge: StatusJudge,
    namespaces: RefCell<Vec<String>>,
    serial: Cell<u32>,
    run_id: String,
}

impl E2eWorld {
    pub(crate) async fn open(kubeconfig: Option<&PathBuf>, client_image: String) -> Result<Self> {
        let file = match kubeconfig {
            Some(file) => file.clone(),
            None => default_kubeconfig()?,
        };
        let kubeconfig = Kubeconfig::read_from(&file).with_context(|| format!("read {}", file.display()))?;
        let mut config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        config.default_retry = false;
        config.read_timeout = None;
        config.connect_timeout = Some(Duration::from_secs(3));
        let client = Client::try_from(config.clone())?;
        tokio::time::timeout(CALL_TIMEOUT, client.apiserver_version())
            .await
            .context("the API server does not answer")?
            .context("ask the API server for its version")?;
        let run_id = format!("{:06x}", rand::random::<u32>() >> 8);
        Ok(Self {
            client,
            config,
            kubeconfig: file,
            status_judge: StatusJudge::default(),
            client_image,
            tree: std::env::current_dir().context("find the tree")?,
            shares_machine: false,
            active_faults: RefCell::default(),
            slow_periods: RefCell::default(),
            namespaces: RefCell::default(),
            policy_denial: Cell::default(),
            serial: Cell::default(),
            run_id,
        })
    }

    /// Prints a line below the scenario's name.
    #[expect(clippy::unused_self, reason = "the place where output could be captured")]
    pub(crate) fn say(&self, text: impl Display) {
        println!("      {text}");
    }

    /// Returns a number that is unique within this run.
    pub(crate) fn next_number(&self) -> u32 {
        self.serial.set(self.serial.get() + 1);
        self.serial.get()
    }

    pub(crate) fn api<K>(&self, namespace: &str) -> Api<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        Api::namespaced(self.client.clone(), namespace)
    }

    pub(crate) async fn get(&self, path: &str) -> Result<String> {
        let request = http::Request::get(path).body(Vec::new())?;
        tokio::time::timeout(CALL_TIMEOUT, self.client.request_text(request))
            .await
            .with_context(|| format!("GET {path}: no answer within {CALL_TIMEOUT:?}"))?
            .with_context(|| format!("GET {path}"))
    }

    /// Fetches a JSON page that a pod serves only on localhost, by forwarding its port.
    pub(crate) async fn page_in_pod<T: DeserializeOwned>(
        &self,
        namespace: &str,
        pod: &str,
        port: u16,
        page: &str,
    ) -> Result<T> {
        let asked = async {
            let mut forwarded = self.api::<Pod>(namespace).portforward(pod, &[port]).await?;
            let mut stream = forwarded.take_stream(port).context("no stream")?;
            let request = format!("GET /{page} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await?;
            anyhow::Ok(answer)
        };
        let answer =
            tokio::time::timeout(CALL_TIMEOUT, asked).await.with_context(|| format!("{page} of {pod}"))?;
        let answer = answer.with_context(|| format!("{page} of {pod}"))?;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
        ensure!(head.starts_with("HTTP/1.1 200"), "{page} of {pod}: {answer}");
        serde_json::from_str(body).with_context(|| format!("read {page} of {pod}: {body}"))
    }

    /// Deletes a pod. A grace period of 0 deletes it by force.
    pub(crate) async fn delete_pod(&self, namespace: &str, pod: &str, grace: Option<u32>) -> Result<()> {
        let parameters = DeleteParams { grace_period_seconds: grace, ..DeleteParams::default() };
        let deleted = self.api::<Pod>(namespace).delete(pod, &parameters).await;
        deleted.map(drop).with_context(|| format!("delete pod {pod}"))
    }

    pub(crate) async fn shell(&self, node: &str, script: &str) -> Result<String> {
        self.rig(&["shell", node, "sh", "-c", script]).await
    }

    /// Runs a command in the network namespace of the pod with this address.
    pub(crate) async fn shell_beside(&self, node: &str, address: &str, command: &str) -> Result<String> {
        let script = format!(
            "for pod in /var/run/netns/*; do nsenter --net=$pod ip -o address | grep -qF ' {address}/' && exec nsenter --net=$pod {command}; done; exit 1"
        );
        self.shell(node, &script).await
    }

    /// Runs a command of the rig, such as `["node", "cut", "node1"]`.
    pub(crate) async fn rig(&self, arguments: &[&str]) -> Result<String> {
        self.xtask("rig", arguments).await
    }

    /// Runs the simulator with arguments such as `["--replay", "log.jsonl"]`.
    pub(crate) async fn sim(&self, arguments: &[&str]) -> Result<String> {
        self.xtask("sim", arguments).await
    }

    pub(crate) async fn xtask(&self, task: &str, arguments: &[&str]) -> Result<String> {
        self.xtask_within(COMMAND_TIMEOUT, task, arguments).await
    }

    pub(crate) async fn xtask_within(
        &self,
        limit: Duration,
        task: &str,
        arguments: &[&str],
    ) -> Result<String> {
        let xtask = xtask_program().context("MATRIARCH_XTASK is not set; this scenario needs the rig")?;
        let mut command = tokio::process::Command::new(&xtask);
        command.arg(task).args(arguments).kill_on_drop(true);
        let output = tokio::time::timeout(limit, command.output())
            .await
            .with_context(|| format!("{task} {arguments:?}: longer than {limit:?}"))?
            .with_context(|| format!("start {}", xtask.display()))?;
        ensure!(
            output.status.success(),
            "{task} {arguments:?}: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    pub(crate) async fn nodes(&self) -> Result<Vec<String>> {
        let nodes = Api::<Node>::all(self.client.clone()).list(&ListParams::default()).await?;
        Ok(nodes.iter().map(ResourceExt::name_any).collect())
    }

    pub(crate) async fn node_besides(&self, avoid: &[&str]) -> Result<String> {
        let nodes = self.nodes().await?;
        let node = nodes.into_iter().find(|node| !avoid.contains(&node.as_str()));
        node.with_context(|| format!("no node besides {avoid:?}"))
    }

    /// Creates a namespace that enforces the Pod Security profile `restricted`.
    pub(crate) async fn namespace(&self, topic: &str) -> Result<String> {
        let name = format!("e2e-{}-{topic}-{}", self.run_id, self.next_number());
        self.create_namespace(&name).await?;
        Ok(name)
    }

    /// Like [`Self::namespace`], for a name that the scenario has used before.
    pub(crate) async fn create_namespace(&self, name: &str) -> Result<()> {
        let namespace: Namespace = serde_json::from_value(json!({
            "metadata": {"name": name, "labels": {
                "pod-security.kubernetes.io/enforce": "restricted",
                "matriarch.dev/e2e": self.run_id,
            }}
        }))?;
        Api::<Namespace>::all(self.client.clone())
            .create(&PostParams::default(), &namespace)
            .await
            .with_context(|| format!("create namespace {name}"))?;
        self.namespaces.borrow_mut().push(name.to_owned());
        // The API server refuses pods until the controller manager has created this ServiceAccount.
        let accounts = self.api::<ServiceAccount>(name);
        let exists = async || wait::when(accounts.get_opt("default").await?.is_some(), || "missing".into());
        wait::until("the ServiceAccount default exists", CALL_TIMEOUT, exists).await
    }

    /// Deletes a namespace and force-deletes its pods. Does not wait until the namespace is gone.
    pub(crate) async fn remove_namespace(&self, name: &str) -> Result<()> {
        crate::cluster::delete_all(self, name).await?;
        let deleted =
            Api::<Namespace>::all(self.client.clone()).delete(name, &DeleteParams::background()).await;
        match deleted {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => return Err(error).with_context(|| format!("delete namespace {name}")),
        }
        self.namespaces.borrow_mut().retain(|known| known != name);
        Ok(())
    }

    pub(crate) fn namespaces(&self) -> Vec<String> {
        self.namespaces.borrow().clone()
    }

    /// Applies the minimal manifest, which has three members, in a new namespace.
    pub(crate) async fn new_cluster(&self) -> Result<Cluster> {
        Cluster::minimal(self, &self.namespace("minimal").await?, &json!({})).await
    }
}

/// `None` on a Kubernetes other than the rig.
pub(crate) fn xtask_program() -> Option<PathBuf> {
    std::env::var_os("MATRIARCH_XTASK").map(PathBuf::from)
}

/// Returns the current Unix time in microseconds. It can be compared with the times in the test clients'
/// logs, because all nodes of the rig share one clock.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

pub(crate) async fn merge_patch<K>(api: &Api<K>, name: &str, change: &Value) -> kube::Result<K>
where
    K: Clone + DeserializeOwned + Debug,
{
    api.patch(name, &PatchParams::default(), &Patch::Merge(change)).await
}

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
pub(crate) fn kib_to_mib(kib: u64) -> f64 {
    kib as f64 / 1024.0
}

pub(crate) fn show<K: Display, V: Display>(map: &BTreeMap<K, V>) -> String {
    map.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ")
}

fn default_kubeconfig() -> Result<PathBuf> {
    if let Some(file) = std::env::var_os("KUBECONFIG") {
        return Ok(PathBuf::from(file));
    }
    Ok(rig_directory()?.join("kubeconfig"))
}

/// Returns the directory in which the rig keeps its kubeconfig and its state.
pub(crate) fn rig_directory() -> Result<PathBuf> {
    let cache = match std::env::var_os("MATRIARCH_CACHE") {
        Some(cache) => PathBuf::from(cache),
        None => PathBuf::from(std::env::var_os("HOME").context("neither MATRIARCH_CACHE nor HOME is set")?)
            .join(".cache/matriarch"),
    };
    Ok(cache.join(
        std::env::var_os("MATRIARCH_RIG").filter(|name| !name.is_empty()).unwrap_or_else(|| "rig".into()),
    ))
}

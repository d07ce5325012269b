//! Runs the test client in a pod, and reads its results.

mod verdict;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, PostParams};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::wait;
use crate::world::World;
pub(crate) use verdict::{Judgement, Verdict, gaps, list};

const PORT: u16 = 8080;
/// Timeout from the creation of the pod to its first acknowledged writes.
const START: Duration = Duration::from_secs(60);
/// Timeout for writes to resume after a fault. Only a client that hangs takes this long.
pub(crate) const RESUME: Duration = Duration::from_secs(120);
/// Timeout for the client to compare many rows with the database.
const JUDGED: Duration = Duration::from_secs(60);
/// The interval between fresh connections. It limits the precision of measured gaps, but two cores can sustain it.
const FRESH: &str = "50ms";
/// How many fresh connections may be open at once: two seconds of connections that hang, so that new ones need not wait
/// for them.
const FRESH_AT_ONCE: &str = "40";
/// How often the kept connection writes.
const KEPT: &str = "5ms";
/// How often transfers, appends and deletions run: rarely, since the gaps of single rows are measured.
const COMPOUND: &str = "50ms";

/// What a PostgreSQL server reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct ServerState {
    /// Its address.
    pub(crate) server: Option<String>,
    pub(crate) in_recovery: bool,
    /// When its postmaster started.
    pub(crate) started: String,
    pub(crate) version: String,
    pub(crate) work_mem: String,
}

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent wishes, not a state")]
pub(crate) struct ClientOptions {
    /// Write through this host instead of `pgwrite`.
    pub(crate) host: Option<String>,
    /// Read through this host too.
    pub(crate) read_host: Option<String>,
    pub(crate) node: Option<String>,
    /// Only a kept connection, no fresh ones.
    pub(crate) only_kept: bool,
    /// Transfers between accounts, appends to lists and deletions as well.
    pub(crate) all_workloads: bool,
    /// Restarts the client with its node and keeps its logs. Use it with `only_kept`, because attempts on fresh
    /// connections that are in flight when the node dies are not logged.
    pub(crate) returns: bool,
    /// Changes how the password is stored, so that logins need little processor time.
    pub(crate) cheap_logins: bool,
    /// Records all the time whether these members are in recovery.
    pub(crate) observe: Vec<String>,
    /// Connects with this Secret instead of the cluster's own.
    pub(crate) secret: Option<String>,
    /// The entry of the Secret to connect with, instead of `libpq-uri`.
    pub(crate) secret_key: Option<&'static str>,
}

/// A running client.
#[derive(Debug)]
pub(crate) struct Client {
    namespace: String,
    pod: String,
    /// Clients whose logs are judged together with its own.
    others: Vec<Client>,
    /// Whether its pod may have restarted.
    returns: bool,
}

impl Client {
    /// Starts a client and waits until each of its writers has acknowledgements.
    pub(crate) async fn start(world: &World, cluster: &Cluster, options: &ClientOptions) -> Result<Self> {
        let id = format!("c{}", world.next_number());
        let (namespace, pod) = (cluster.namespace.clone(), format!("client-{id}"));
        let client = Self { namespace, pod, others: Vec::new(), returns: options.returns };
        let pod: Pod = serde_json::from_value(manifest(world, cluster, options, &id, &client.pod))?;
        world
            .api::<Pod>(&client.namespace)
            .create(&PostParams::default(), &pod)
            .await
            .context("create the client's pod")?;
        wait::until("the client writes", START, async || {
            let logs = client.summary(world, None).await?;
            let writing = logs.iter().all(|log| log.ok >= 5);
            Ok(if writing { Ok(()) } else { Err(list(&logs)) })
        })
        .await?;
        Ok(client)
    }

    /// Summaries of the logs for attempts that ended after this time, without the database.
    pub(crate) async fn summary(&self, world: &World, from: Option<u64>) -> Result<Vec<Judgement>> {
        let page = from.map_or_else(|| "summary".to_owned(), |from| format!("summary?from={from}"));
        self.logs(world, &page).await
    }

    /// Summaries of the logs of single rows, for attempts that ended between the two times.
    pub(crate) async fn between(&self, world: &World, from: u64, to: u64) -> Result<Vec<Judgement>> {
        let mut logs = self.logs(world, &format!("summary?from={from}&to={to}")).await?;
        logs.retain(Judgement::is_of_rows);
        Ok(logs)
    }

    /// Waits until every writer had an acknowledgement of an attempt that began after this time.
    pub(crate) async fn wait_until_resumed(&self, world: &World, since: u64) -> Result<Vec<Judgement>> {
        let (logs, _) = wait::until("writes go on after the fault", RESUME, async || {
            let logs = self.summary(world, Some(since)).await?;
            let going = logs.iter().all(|log| log.mode == "read" || log.ok_begun > 0);
            Ok(if going { Ok(logs) } else { Err(list(&logs)) })
        })
        .await?;
        Ok(logs)
    }

    /// Asks the server at this host about itself.
    pub(crate) async fn ask(&self, world: &World, host: &str) -> Result<ServerState> {
        self.page(world, &format!("ask?host={host}")).await
    }

    /// Queries a member at its pod's current IP, because DNS may return an address that is a minute old (K5).
    pub(crate) async fn ask_member(
        &self,
        world: &World,
        host: &str,
        ip: Option<&str>,
    ) -> Result<ServerState> {
        let at = ip.map(|ip| format!("&at={ip}")).unwrap_or_default();
        self.page(world, &format!("ask?host={host}{at}")).await
    }

    /// Adds a client whose logs are judged together with its own.
    pub(crate) fn together_with(mut self, other: Self) -> Self {
        self.others.push(other);
        self
    }

    /// Stops the writers, compares their logs with the database through `pgwrite`, and deletes the pod.
    ///
    /// Fails when an acknowledged row is missing or there twice; when a row exists that was refused or never written;
    /// when lists or accounts do not match their history; when a superseded member acknowledged a write, or two members
    /// did at once.
    pub(crate) async fn finish(self, world: &World, cluster: &Cluster) -> Result<Vec<Judgement>> {
        let judged = self.judge(world, cluster).await?;
        let wrong = judged.wrong();
        ensure!(wrong.is_empty(), "{}", wrong.join("; "));
        for log in &judged.writers {
            ensure!(
                log.lost == 0 && (log.mode == "read" || log.found == log.ok),
                "{}: {} acknowledged rows lost, {} of {} found ({}); {log}",
                log.writer,
                log.lost,
                log.found,
                log.ok,
                log.examples.join(", ")
            );
        }
        let (rows, _) = judged.found_and_lost();
        let doubtful: u64 = judged.writers.iter().map(|log| log.unknown).sum();
        world.say(format!("{rows} acknowledged rows, each there exactly once; {doubtful} doubtful"));
        Ok(judged.writers)
    }

    /// Like [`Self::finish`] for a mode that may lose acknowledged rows: returns how many of them are there and how
    /// many are lost.
    pub(crate) async fn finish_counting(self, world: &World, cluster: &Cluster) -> Result<(u64, u64)> {
        let judged = self.judge(world, cluster).await?;
        let wrong = judged.wrong();
        ensure!(wrong.is_empty(), "{}", wrong.join("; "));
        Ok(judged.found_and_lost())
    }

    /// Like [`Self::finish`], but returns everything that is wrong.
    pub(crate) async fn judge(self, world: &World, cluster: &Cluster) -> Result<Verdict> {
        self.stop(world).await?;
        let (mut with, mut missing_logs) = (Vec::new(), Vec::new());
        for other in &self.others {
            match other.ended(world).await {
                Ok(address) => with.push(address),
                Err(error) => missing_logs.push(format!("{}: {error:#}", other.pod)),
            }
        }
        let earlier = if self.returns { "&earlier=yes" } else { "" };
        let page = format!("report?host={}&with={}{earlier}", cluster.write_host(), with.join(","));
        let (mut judged, _) = wait::until("the clients' logs judged", JUDGED, async || {
            Ok(Ok(self.page::<Verdict>(world, &page).await?))
        })
        .await?;
        judged.writers = judged.writers.into_iter().map(Judgement::by_workload).collect();
        judged.missing_logs = missing_logs;
        let now = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
        for client in self.others.iter().chain([&self]) {
            let deleted = world.api::<Pod>(&client.namespace).delete(&client.pod, &now).await;
            deleted.context("delete the client's pod")?;
        }
        Ok(judged)
    }

    /// Stops the writers; returns the address at which other clients can read the logs.
    async fn ended(&self, world: &World) -> Result<String> {
        self.stop(world).await?;
        let pod = world.api::<Pod>(&self.namespace).get(&self.pod).await.context("look for the client")?;
        let address = pod.status.and_then(|status| status.pod_ip).context("the client has no address")?;
        Ok(if address.contains(':') { format!("[{address}]:{PORT}") } else { format!("{address}:{PORT}") })
    }

    /// All logs of single rows: for each writer a line that describes it, then its attempts.
    pub(crate) async fn log(&self, world: &World) -> Result<String> {
        world
            .get(&format!(
                "/api/v1/namespaces/{}/pods/{}:{PORT}/proxy/log?workload=rows",
                self.namespace, self.pod
            ))
            .await
    }

    /// Ends the writers.
    pub(crate) async fn stop(&self, world: &World) -> Result<()> {
        self.page::<Vec<Judgement>>(world, "stop").await.map(drop)
    }

    async fn logs(&self, world: &World, page: &str) -> Result<Vec<Judgement>> {
        let logs: Vec<Judgement> = self.page(world, page).await?;
        Ok(logs.into_iter().map(Judgement::by_workload).collect())
    }

    async fn page<T: serde::de::DeserializeOwned>(&self, world: &World, page: &str) -> Result<T> {
        world.page(&self.namespace, &self.pod, PORT, page).await
    }
}

fn manifest(world: &World, cluster: &Cluster, options: &ClientOptions, id: &str, pod: &str) -> Value {
    let mut arguments =
        vec!["write", "--id", id, "--ca-file", "/app/ca.crt", "--log-dir", "/log", "--kept", KEPT];
    if !options.only_kept {
        arguments.extend(["--fresh", FRESH, "--fresh-at-once", FRESH_AT_ONCE]);
    }
    if options.all_workloads {
        arguments.extend(["--transfers", COMPOUND, "--appends", COMPOUND, "--deletes", COMPOUND]);
    }
    if options.cheap_logins {
        arguments.push("--cheap-logins");
    }
    let observed = options.observe.join(",");
    if !observed.is_empty() {
        arguments.extend(["--observe", &observed]);
    }
    if let Some(host) = &options.host {
        arguments.extend(["--host", host]);
    }
    if let Some(host) = &options.read_host {
        arguments.extend(["--read-host", host]);
    }
    let secret = options.secret.clone().unwrap_or_else(|| names::app_secret(&cluster.name));
    let key = options.secret_key.unwrap_or("libpq-uri");
    let selector = options.node.as_ref().map(|node| json!({"kubernetes.io/hostname": node}));
    json!({
        "metadata": {"name": pod, "labels": {"app": "matriarch-client"}},
        "spec": {
            "restartPolicy": if options.returns { "Always" } else { "Never" },
            "terminationGracePeriodSeconds": 1,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "nodeSelector": selector,
            "tolerations": [{"operator": "Exists", "effect": "NoExecute"}],
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": 65532, "runAsGroup": 65532, "fsGroup": 65532,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [{
                "name": "client",
                "image": world.client_image,
                "imagePullPolicy": "IfNotPresent",
                "args": arguments,
                "env": [{"name": "URI", "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}],
                "ports": [{"containerPort": PORT}],
                "resources": {"requests": {"memory": "32Mi"}},
                "securityContext": {
                    "allowPrivilegeEscalation": false,
                    "readOnlyRootFilesystem": true,
                    "capabilities": {"drop": ["ALL"]},
                },
                "volumeMounts": [
                    {"name": "log", "mountPath": "/log"},
                    {"name": "app", "mountPath": "/app", "readOnly": true},
                ],
            }],
            "volumes": [
                {"name": "log", "emptyDir": {}},
                {"name": "app", "secret": {"secretName": secret, "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            ],
        }
    })
}

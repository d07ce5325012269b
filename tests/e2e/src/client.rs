//! Runs the test client in a pod, and reads its results.
//!
//! The client runs several writers, and each writer logs every attempt to write. The basic workload inserts
//! single rows. A *gap* is a pause between two acknowledged writes of one writer. *Judging* the logs means
//! comparing them with the database.

mod verdict;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::PostParams;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cluster::{Cluster, HANG_LIMIT, report_duration};
use crate::wait;
use crate::world::{E2eWorld, now};
pub(crate) use verdict::{Judgement, UnknownAttempt, Verdict, gaps, list};

const PORT: u16 = 8080;
/// Timeout from the creation of the pod to its first acknowledged writes.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for writes to resume after a fault. Only a hang takes this long.
const RESUME_TIMEOUT: Duration = Duration::from_secs(120);
const JUDGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between fresh connections, each of which makes one write. A shorter interval would measure
/// gaps more precisely, but a machine with two cores cannot open connections much faster.
const FRESH_INTERVAL: &str = "50ms";
/// How many fresh connections may be open at once. With this limit, the client can open a connection every
/// `FRESH_INTERVAL` even if each connection hangs for two seconds.
const FRESH_AT_ONCE: &str = "40";
/// The interval between writes on the kept (long-lived) connection.
const KEPT_INTERVAL: &str = "5ms";
/// For scenarios that measure no gaps. At full pace on a busy machine, logins time out, and each attempt that
/// follows adds to the load.
const CALM_FRESH_INTERVAL: &str = "500ms";
const CALM_KEPT_INTERVAL: &str = "25ms";
const CALM_CONNECT_TIMEOUT: &str = "10s";
/// The interval between writes of the additional workloads: transfers, appends and deletions. It can be long,
/// because gaps are measured only on the inserts of single rows.
const COMPOUND_INTERVAL: &str = "50ms";
/// Shorter than most faults, so that the cancel request meets a commit that waits for a standby.
pub(crate) const CANCEL_AFTER: &str = "300ms";

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct ServerState {
    pub(crate) server: Option<String>,
    pub(crate) in_recovery: bool,
    /// The start time of the postmaster.
    pub(crate) started: String,
    pub(crate) version: String,
    pub(crate) work_mem: String,
}

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent options, not a state")]
pub(crate) struct ClientOptions {
    /// The host to write through instead of the Service `pgwrite`.
    pub(crate) host: Option<String>,
    /// A host that an additional reader connects to.
    pub(crate) read_host: Option<String>,
    pub(crate) node: Option<String>,
    /// Uses one long-lived connection and opens no fresh ones.
    pub(crate) only_kept: bool,
    /// Logs in seldom and waits long, so that a busy machine fails no attempt. Side by side, all clients do.
    pub(crate) is_calm: bool,
    /// Also runs transfers between accounts, appends to lists and deletions, besides inserting single rows.
    pub(crate) all_workloads: bool,
    /// Restarts the client after a failure of its node, with its logs kept. Set this only with `only_kept`.
    /// Attempts that are in flight at the failure are never logged. Judging tolerates one such attempt per
    /// writer, but a writer with fresh connections can have many.
    pub(crate) returns: bool,
    /// Stores the password with a single SCRAM iteration, so that logins need little CPU time.
    pub(crate) cheap_logins: bool,
    /// Cancels each attempt that takes longer than [`CANCEL_AFTER`], as drivers do at their timeout.
    pub(crate) cancels: bool,
    /// Logs which session proxy serves each attempt.
    pub(crate) proxied: bool,
    /// The hosts of members on which the client continuously polls and records `pg_is_in_recovery()`.
    pub(crate) observe: Vec<String>,
    /// The addresses of plain standbys, one of which the client promotes when the primary ends.
    pub(crate) promote: Vec<String>,
    /// Connects with this Secret instead of the cluster's application Secret.
    pub(crate) secret: Option<String>,
    /// The key in the Secret that holds the connection URI. The default is `libpq-uri`.
    pub(crate) secret_key: Option<&'static str>,
}

impl ClientOptions {
    /// Options for a client that runs on the node of `pod` and keeps one direct connection to `pod`. This
    /// client can still reach `pod` when the node is cut off from the network.
    pub(crate) fn beside(cluster: &Cluster, pod: &str, node: Option<String>) -> Self {
        Self { node, host: Some(cluster.member_host(pod)), only_kept: true, ..Self::default() }
    }
}

#[derive(Debug)]
pub(crate) struct ClientPod {
    namespace: String,
    pod: String,
    /// Clients whose logs are judged together with the logs of this one.
    others: Vec<ClientPod>,
    returns: bool,
}

impl ClientPod {
    /// Starts a client and waits until each of its writers has had a few writes acknowledged.
    pub(crate) async fn start(world: &E2eWorld, cluster: &Cluster, options: &ClientOptions) -> Result<Self> {
        let id = format!("c{}", world.next_number());
        let (namespace, pod) = (cluster.namespace.clone(), format!("client-{id}"));
        let client = Self { namespace, pod, others: Vec::new(), returns: options.returns };
        let pod: Pod = serde_json::from_value(manifest(world, cluster, options, &id, &client.pod))?;
        let created = world.api(&client.namespace).create(&PostParams::default(), &pod).await;
        created.context("create the client's pod")?;
        wait::until("the client writes", START_TIMEOUT, async || {
            let logs = client.summary(world, None).await?;
            let writing = logs.iter().all(|log| log.ok >= 5);
            Ok(if writing { Ok(()) } else { Err(list(&logs)) })
        })
        .await?;
        // A client that is tied to one member cannot follow the leader.
        if options.host.as_ref().is_none_or(|host| *host == cluster.write_host()) {
            let pod = world.api::<Pod>(&client.namespace).get(&client.pod).await?;
            let node = pod.spec.and_then(|spec| spec.node_name).context("the client has no node")?;
            world.status_judge.add_client(&client.pod, node, cluster.clone());
        }
        Ok(client)
    }

    /// Summarizes the logs without comparing them with the database. With `from`, only attempts that ended
    /// after that time count.
    pub(crate) async fn summary(&self, world: &E2eWorld, from: Option<u64>) -> Result<Vec<Judgement>> {
        let page = from.map_or_else(|| "summary".to_owned(), |from| format!("summary?from={from}"));
        self.logs(world, &page).await
    }

    /// Summarizes the logs of single-row inserts, counting only attempts that ended between `from` and `to`.
    pub(crate) async fn between(&self, world: &E2eWorld, from: u64, to: u64) -> Result<Vec<Judgement>> {
        let mut logs = self.logs(world, &format!("summary?from={from}&to={to}")).await?;
        logs.retain(Judgement::is_of_rows);
        Ok(logs)
    }

    /// Waits until every writer has an acknowledged attempt that began after `since`.
    pub(crate) async fn wait_until_resumed(&self, world: &E2eWorld, since: u64) -> Result<Vec<Judgement>> {
        wait::until("writes go on after the fault", RESUME_TIMEOUT, async || {
            let logs = self.summary(world, Some(since)).await?;
            let going = logs.iter().all(|log| log.mode == "read" || log.ok_begun > 0);
            Ok(if going { Ok(logs) } else { Err(list(&logs)) })
        })
        .await
    }

    /// Prints each writer's longest gap since `since`. A gap above `target` is only flagged, but a gap above
    /// `HANG_LIMIT` fails.
    pub(crate) async fn report_gap(
        &self,
        world: &E2eWorld,
        label: &str,
        since: u64,
        target: Duration,
    ) -> Result<()> {
        let (text, longest) = gaps(&self.between(world, since, now()).await?);
        world.say(format!("{label}: {text}"));
        report_duration(world, "longest gap", longest, target, HANG_LIMIT)
    }

    pub(crate) async fn ask(&self, world: &E2eWorld, host: &str) -> Result<ServerState> {
        self.page(world, &format!("ask?host={host}")).await
    }

    /// Queries a member at its pod's current IP, because DNS may return an address that is a minute old (K5).
    pub(crate) async fn ask_member(
        &self,
        world: &E2eWorld,
        host: &str,
        ip: Option<&str>,
    ) -> Result<ServerState> {
        let at = ip.map_or_default(|ip| format!("&at={ip}"));
        self.page(world, &format!("ask?host={host}{at}")).await
    }

    pub(crate) fn together_with(mut self, other: Self) -> Self {
        self.others.push(other);
        self
    }

    /// Stops the writers, compares their logs with the primary's database, and deletes the pod.
    ///
    /// Fails in any of these cases:
    /// - An acknowledged row is missing or duplicated.
    /// - A row exists although its insert was refused or never attempted.
    /// - The stored lists or account balances do not match the appends and transfers.
    /// - A former primary acknowledged a write after its successor had acknowledged one.
    /// - Two members acted as primary on one timeline at the same time.
    pub(crate) async fn finish(self, world: &E2eWorld, cluster: &Cluster) -> Result<()> {
        self.finish_with_logs(world, cluster).await.map(drop)
    }

    /// Like [`Self::finish`], but each member must have every acknowledged row, too.
    pub(crate) async fn finish_on_every_member(self, world: &E2eWorld, cluster: &Cluster) -> Result<()> {
        self.stop(world).await?;
        let earlier = if self.returns { "&earlier=yes" } else { "" };
        for member in cluster.snapshot(world).await?.members {
            let address = member.ip.context("a member has no address")?;
            let page = format!("report?host={}&at={address}{earlier}", cluster.member_host(&member.name));
            // A standby may still be replaying.
            wait::until(&format!("{} has every acknowledged row", member.name), JUDGE_TIMEOUT, async || {
                let judged: Verdict = self.page(world, &page).await?;
                let ((found, lost), wrong) = (judged.found_and_lost(), judged.wrong());
                wait::when(found > 0 && lost == 0 && wrong.is_empty(), || {
                    format!("{found} found, {lost} lost, {wrong:?}")
                })
            })
            .await?;
        }
        self.finish(world, cluster).await
    }

    /// Like [`Self::finish`], but returns the summaries of the logs.
    pub(crate) async fn finish_with_logs(
        self,
        world: &E2eWorld,
        cluster: &Cluster,
    ) -> Result<Vec<Judgement>> {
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

    /// Like [`Self::finish`], but tolerates lost rows. Returns the numbers of found and lost rows.
    pub(crate) async fn finish_counting(self, world: &E2eWorld, cluster: &Cluster) -> Result<(u64, u64)> {
        let judged = self.judge(world, cluster).await?;
        let wrong = judged.wrong();
        ensure!(wrong.is_empty(), "{}", wrong.join("; "));
        Ok(judged.found_and_lost())
    }

    /// Like [`Self::finish`], but returns the verdict and does not fail if the verdict contains violations.
    pub(crate) async fn judge(self, world: &E2eWorld, cluster: &Cluster) -> Result<Verdict> {
        self.stop(world).await?;
        let (mut with, mut missing_logs) = (Vec::new(), Vec::new());
        for other in &self.others {
            match other.stop_and_locate(world).await {
                Ok(address) => with.push(address),
                Err(error) => missing_logs.push(format!("{}: {error:#}", other.pod)),
            }
        }
        let earlier = if self.returns { "&earlier=yes" } else { "" };
        let page = format!("report?host={}&with={}{earlier}", cluster.write_host(), with.join(","));
        let mut judged = wait::until("the clients' logs judged", JUDGE_TIMEOUT, async || {
            Ok(Ok(self.page::<Verdict>(world, &page).await?))
        })
        .await?;
        judged.writers = judged.writers.into_iter().map(Judgement::by_workload).collect();
        judged.missing_logs = missing_logs;
        for client in self.others.iter().chain([&self]) {
            world.delete_pod(&client.namespace, &client.pod, Some(0)).await?;
        }
        Ok(judged)
    }

    /// Stops the writers, and returns the address at which other clients can read the logs.
    async fn stop_and_locate(&self, world: &E2eWorld) -> Result<String> {
        self.stop(world).await?;
        let pod = world.api::<Pod>(&self.namespace).get(&self.pod).await.context("look for the client")?;
        let address = pod.status.and_then(|status| status.pod_ip).context("the client has no address")?;
        Ok(if address.contains(':') { format!("[{address}]:{PORT}") } else { format!("{address}:{PORT}") })
    }

    /// Returns the raw logs of the single-row inserts: for each writer a header line, then its attempts.
    pub(crate) async fn log(&self, world: &E2eWorld) -> Result<String> {
        self.text(world, "log?workload=rows").await
    }

    pub(crate) async fn stop(&self, world: &E2eWorld) -> Result<()> {
        world.status_judge.remove_client(&self.pod);
        self.page::<Vec<Judgement>>(world, "stop").await.map(drop)
    }

    async fn logs(&self, world: &E2eWorld, page: &str) -> Result<Vec<Judgement>> {
        let logs: Vec<Judgement> = self.page(world, page).await?;
        Ok(logs.into_iter().map(Judgement::by_workload).collect())
    }

    async fn page<T: serde::de::DeserializeOwned>(&self, world: &E2eWorld, page: &str) -> Result<T> {
        let text = self.text(world, page).await?;
        serde_json::from_str(&text).with_context(|| format!("read {page} of {}: {text}", self.pod))
    }

    async fn text(&self, world: &E2eWorld, page: &str) -> Result<String> {
        fetch_page(world, &self.namespace, &self.pod, page).await
    }
}

/// Fetches a page from a client's HTTP server, through the API server's pod proxy.
pub(crate) async fn fetch_page(world: &E2eWorld, namespace: &str, pod: &str, page: &str) -> Result<String> {
    world.get(&format!("/api/v1/namespaces/{namespace}/pods/{pod}:{PORT}/proxy/{page}")).await
}

/// Counts the writes that were acknowledged to the client in this pod since it last started.
pub(crate) async fn count_acknowledged(world: &E2eWorld, namespace: &str, pod: &str) -> Result<u64> {
    let client = ClientPod {
        namespace: namespace.to_owned(),
        pod: pod.to_owned(),
        others: Vec::new(),
        returns: false,
    };
    Ok(client.summary(world, None).await?.iter().filter(|log| log.mode != "read").map(|log| log.ok).sum())
}

pub(crate) fn ensure_none_failed(logs: &[Judgement]) -> Result<()> {
    ensure!(logs.iter().all(|log| log.error + log.unknown == 0), "attempts failed: {}", list(logs));
    Ok(())
}

pub(crate) fn manifest(
    world: &E2eWorld,
    cluster: &Cluster,
    options: &ClientOptions,
    id: &str,
    pod: &str,
) -> Value {
    let mut arguments = vec!["write", "--id", id, "--ca-file", "/app/ca.crt", "--log-dir", "/log"];
    let (kept, fresh) = if options.is_calm || world.shares_machine {
        arguments.extend(["--connect-timeout", CALM_CONNECT_TIMEOUT]);
        (CALM_KEPT_INTERVAL, CALM_FRESH_INTERVAL)
    } else {
        (KEPT_INTERVAL, FRESH_INTERVAL)
    };
    arguments.extend(["--kept", kept]);
    if !options.only_kept {
        arguments.extend(["--fresh", fresh, "--fresh-at-once", FRESH_AT_ONCE]);
    }
    if options.all_workloads {
        arguments.extend([
            "--transfers",
            COMPOUND_INTERVAL,
            "--appends",
            COMPOUND_INTERVAL,
            "--deletes",
            COMPOUND_INTERVAL,
        ]);
    }
    if options.cheap_logins {
        arguments.push("--cheap-logins");
    }
    if options.cancels {
        arguments.extend(["--cancel-after", CANCEL_AFTER]);
    }
    if options.proxied {
        arguments.push("--proxied");
    }
    arguments.extend(options.promote.iter().flat_map(|address| ["--promote", address]));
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

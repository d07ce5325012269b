//! Compares each cluster's status with the writes of its test clients, for as long as they write (decision 83).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::PostgresCluster;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, ListParams};
use tokio::process::Command;
use tokio::time::timeout;

use super::streak::{LIMIT, MAX_STEP, Observation, Streak};
use crate::client;
use crate::cluster::{Cluster, HANG_LIMIT};
use crate::world::E2eWorld;

const INTERVAL: Duration = Duration::from_secs(2);
/// An operator that has not renewed its Lease for this long is away.
const RENEWAL_OVERDUE: SignedDuration = SignedDuration::from_secs(15);

#[derive(Default)]
pub(crate) struct StatusJudge {
    /// By the name of the client's pod.
    clients: RefCell<BTreeMap<String, JudgingClient>>,
    findings: RefCell<Vec<String>>,
}

#[derive(Clone)]
struct JudgingClient {
    cluster: Cluster,
    node: String,
    acknowledged: Option<u64>,
    streak: Streak,
}

impl StatusJudge {
    pub(crate) fn add_client(&self, pod: &str, node: String, cluster: Cluster) {
        let client = JudgingClient { cluster, node, acknowledged: None, streak: Streak::default() };
        self.clients.borrow_mut().insert(pod.to_owned(), client);
    }

    pub(crate) fn remove_client(&self, pod: &str) {
        self.clients.borrow_mut().remove(pod);
    }

    /// Fails with what was found since the last call. A finding does not interrupt a scenario, which may have
    /// to undo something.
    pub(crate) fn take_verdict(&self) -> Result<()> {
        let findings = self.findings.take();
        ensure!(findings.is_empty(), "{}", findings.join("; "));
        Ok(())
    }
}

pub(crate) async fn keep_comparing(world: &E2eWorld) -> Infallible {
    let judge = &world.status_judge;
    loop {
        tokio::time::sleep(INTERVAL).await;
        judge.clients.borrow_mut().retain(|_, it| world.namespaces().contains(&it.cluster.namespace));
        let clients = judge.clients.borrow().clone();
        let comparisons = clients.into_iter().map(async |(pod, mut client)| {
            let outcome = client.compare(world, &pod).await;
            let mut clients = judge.clients.borrow_mut();
            let Some(known) = clients.get_mut(&pod) else { return };
            *known = client;
            if let Err(error) = outcome {
                let finding = format!("{pod} at {:.0}: {error:#}", Timestamp::now());
                world.say(&finding);
                judge.findings.borrow_mut().push(finding);
            }
        });
        futures::future::join_all(comparisons).await;
    }
}

impl JudgingClient {
    async fn compare(&mut self, world: &E2eWorld, pod: &str) -> Result<()> {
        let seen = self.observe(world, pod).await;
        if !self.streak.reaches_limit(&seen, Instant::now()) {
            return Ok(());
        }
        match &seen {
            Observation::PromiseWithoutWrites(status) => {
                anyhow::bail!("no write was acknowledged for {LIMIT:?}, but the status says {status}")
            }
            Observation::DenialDespiteWrites(status) => {
                anyhow::bail!("writes were acknowledged for {LIMIT:?}, but the status says {status}")
            }
            Observation::OperatorAway | Observation::ApiAway => {
                let outcome = ensure_called_stale(world, &self.cluster).await;
                // What was away may have returned while the plugin ran.
                if self.observe(world, pod).await == seen { outcome } else { Ok(()) }
            }
            Observation::Agreement | Observation::Unknown => Ok(()),
        }
    }

    async fn observe(&mut self, world: &E2eWorld, pod: &str) -> Observation {
        match timeout(MAX_STEP, self.read(world, pod)).await {
            Ok(Ok(seen)) => seen,
            _ if world.active_faults.borrow().stops_api() => Observation::ApiAway,
            _ => Observation::Unknown,
        }
    }

    async fn read(&mut self, world: &E2eWorld, pod: &str) -> Result<Observation> {
        let before = self.acknowledged.take();
        let Cluster { namespace, name, .. } = &self.cluster;
        let status = world.api::<PostgresCluster>(namespace).get(name).await?.status.unwrap_or_default();
        if is_operator_away(world).await? {
            return Ok(Observation::OperatorAway);
        }
        if world.active_faults.borrow().hinders_client_on(&self.node) {
            return Ok(Observation::Unknown);
        }
        let count = client::count_acknowledged(world, namespace, pod).await?;
        self.acknowledged = Some(count);
        Ok(before.map_or(Observation::Unknown, |before| Observation::of(&status, count != before)))
    }
}

/// The Lease also shows an operator that a fault has taken along with its node.
async fn is_operator_away(world: &E2eWorld) -> Result<bool> {
    let named = ListParams::default().fields("metadata.name=matriarch-operator");
    let leases = Api::<Lease>::all(world.client.clone()).list(&named).await?;
    let renewed = leases.into_iter().filter_map(|lease| Some(lease.spec?.renew_time?.0)).max();
    Ok(renewed.is_some_and(|at| Timestamp::now().duration_since(at) > RENEWAL_OVERDUE))
}

/// Runs `kubectl matriarch status` as the administrator.
pub(crate) async fn ensure_called_stale(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let mut plugin =
        Command::new(std::env::var_os("MATRIARCH_PLUGIN").context("MATRIARCH_PLUGIN is not set")?);
    plugin.args(["status", &cluster.name, "-n", &cluster.namespace]).env("KUBECONFIG", &world.kubeconfig);
    let output =
        timeout(HANG_LIMIT, plugin.kill_on_drop(true).output()).await.context("the plugin hangs")??;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let line = text.lines().find(|line| line.contains("stale")).filter(|_| !output.status.success());
    let line = line.with_context(|| format!("nobody updates the status, but the plugin says: {text}"))?;
    world.say(format!("the plugin: {}", line.trim()));
    Ok(())
}

//! Background load during a benchmark's fault: other clients, a lagging standby, dirty pages, or a busy database.
//!
//! All systems get the same load. It comes from a separate pod that runs `pgbench` or `psql` from
//! the primary's container image.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{LogParams, PostParams};
use serde_json::{Value, json};

use super::busy;
use super::system::System;
use crate::cluster::Cluster;
use crate::faults::{self, Victim};
use crate::steps::restricted_pod_spec;
use crate::wait;
use crate::world::E2eWorld;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum BackgroundLoad {
    /// `pgbench` with 16 clients, before and after the fault.
    Pgbench,
    /// The `pgbench` load, plus a standby whose WAL replay is stopped for the two minutes before the fault.
    Backlog,
    /// 8 GB of dirty pages on the primary.
    DirtyPages,
    /// 500 MB in 2000 tables and 8 MB/s of WAL, during a spread checkpoint and until all members are back.
    Busy,
    /// The same with 5 GB in 20 000 tables. Matriarch has two members.
    BusyLarge,
}

const BACKLOG_DURATION: Duration = Duration::from_secs(120);
/// Timeout for creating the data and starting the load. Only a hang takes this long.
const START_TIMEOUT: Duration = Duration::from_mins(20);
/// The load's pod prints this text once the load has started. `pgbench` prints it every second.
const READY_MARKER: &str = "progress:";

/// Fills the tables once. Runs `pgbench` in a loop, because it exits when all its clients are disconnected.
const PGBENCH: &str = "pgbench --initialize --quiet --scale=16 \"$URI\" && for run in $(seq 1000); do \
     pgbench --no-vacuum --client=16 --jobs=2 --time=3600 --progress=1 \"$URI\"; sleep 0.1; done";
/// Inserts rows of 1 kB, whose pages stay dirty because no checkpoint is due.
const DIRTY_PAGES: &str = "psql \"$URI\" --quiet --set=ON_ERROR_STOP=1 --command='DROP TABLE IF EXISTS dirty' \
     --command='CREATE TABLE dirty (x text)' \
     --command=\"INSERT INTO dirty SELECT repeat('x', 1000) FROM generate_series(1, 7000000)\" \
     && echo progress: written && sleep 3600";

impl BackgroundLoad {
    /// The name on the command line and in results.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pgbench => "pgbench",
            Self::Backlog => "backlog",
            Self::DirtyPages => "dirty-pages",
            Self::Busy => "busy",
            Self::BusyLarge => "busy-large",
        }
    }

    /// The number of tables, if the load is that of a busy database.
    fn busy_tables(self) -> Option<u32> {
        match self {
            Self::Pgbench | Self::Backlog | Self::DirtyPages => None,
            Self::Busy => Some(2000),
            Self::BusyLarge => Some(20_000),
        }
    }

    pub(crate) fn is_busy(self) -> bool {
        self.busy_tables().is_some()
    }

    /// The PostgreSQL parameters that this load needs, in every system.
    pub(crate) fn parameters(self) -> Value {
        match self {
            Self::Pgbench | Self::Backlog => json!({"max_wal_size": "4GB"}),
            Self::DirtyPages => {
                json!({"shared_buffers": "9GB", "max_wal_size": "32GB", "checkpoint_timeout": "1h"})
            }
            Self::Busy | Self::BusyLarge => {
                json!({"shared_buffers": "512MB", "min_wal_size": "1GB", "max_wal_size": "2GB"})
            }
        }
    }

    pub(crate) fn spec(self) -> Value {
        let postgres = json!({"parameters": self.parameters()});
        let resources = json!({"requests": {"cpu": "100m", "memory": "1Gi"}});
        let storage = json!({"size": "100Gi"});
        match self {
            Self::Pgbench | Self::Backlog => json!({"postgres": postgres}),
            Self::Busy => json!({"postgres": postgres, "resources": resources, "storage": storage}),
            // Use only two members, because all members share the memory and the disk of one machine.
            // With `block`, the pause would last until the former primary has returned.
            Self::DirtyPages | Self::BusyLarge => {
                json!({
                    "instances": 2, "durability": {"whenShort": "continue"},
                    "postgres": postgres, "resources": resources, "storage": storage,
                })
            }
        }
    }

    /// Starts the load, and returns when everything is ready for injecting the fault.
    pub(crate) async fn begin<S: System>(
        self,
        world: &E2eWorld,
        system: &S,
        victim: &Victim,
    ) -> Result<LoadPod> {
        let cluster = system.cluster();
        let pod = format!("load-{}", world.next_number());
        let running = LoadPod { namespace: cluster.namespace.clone(), pod, behind: self == Self::Backlog };
        let pods = world.api::<Pod>(&running.namespace);
        let primary = pods.get(&victim.pod).await.context("look for the primary's image")?;
        let containers = primary.spec.map_or_default(|spec| spec.containers);
        let image = containers.into_iter().find(|one| one.name == names::CONTAINER).and_then(|one| one.image);
        let node = world.node_besides(&[&victim.node]).await?;
        let manifest =
            self.manifest(cluster, &running.pod, &node, &image.context("the primary has no image")?);
        let pod: Pod = serde_json::from_value(manifest).context("read the pod of a load")?;
        pods.create(&PostParams::default(), &pod).await.context("create the pod of a load")?;
        let (ended, log) = wait::until("the load has begun", START_TIMEOUT, async || {
            let status = pods.get_status(&running.pod).await?.status.unwrap_or_default();
            let ended = matches!(status.phase.as_deref(), Some("Failed" | "Succeeded"));
            let last = LogParams { tail_lines: Some(3), ..LogParams::default() };
            let log = pods.logs(&running.pod, &last).await?;
            Ok(if ended || log.contains(READY_MARKER) { Ok((ended, log)) } else { Err(log) })
        })
        .await?;
        ensure!(!ended, "the load ended before the fault: {log}");
        if running.behind {
            faults::stop_replay(world, victim).await?;
            tokio::time::sleep(BACKLOG_DURATION).await;
        }
        Ok(running)
    }

    fn manifest(self, cluster: &Cluster, pod: &str, node: &str, image: &str) -> Value {
        let script = match self {
            Self::Pgbench | Self::Backlog => PGBENCH,
            Self::DirtyPages => DIRTY_PAGES,
            Self::Busy | Self::BusyLarge => busy::SCRIPT,
        };
        let secret = names::app_secret(&cluster.name);
        let mut variables = vec![
            json!({"name": "URI", "valueFrom": {"secretKeyRef": {"name": secret, "key": "libpq-uri"}}}),
            json!({"name": "PGSSLROOTCERT", "value": "/app/ca.crt"}),
        ];
        variables.extend(self.busy_tables().into_iter().flat_map(busy::variables));
        json!({
            "metadata": {"name": pod, "labels": {"app": "matriarch-load"}},
            "spec": restricted_pod_spec(&json!({
                "restartPolicy": "Never",
                "activeDeadlineSeconds": 3600,
                "nodeSelector": {"kubernetes.io/hostname": node},
                "securityContext": {"fsGroup": null},
                "containers": [{
                    "name": "load",
                    "image": image,
                    "imagePullPolicy": "IfNotPresent",
                    "command": ["sh", "-c", script],
                    "env": variables,
                    "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
                    "volumeMounts": [{"name": "app", "mountPath": "/app", "readOnly": true}],
                }],
                "volumes": [{
                    "name": "app",
                    "secret": {"secretName": secret, "items": [{"key": "ca.crt", "path": "ca.crt"}]},
                }],
            }))
        })
    }
}

#[derive(Debug)]
pub(crate) struct LoadPod {
    namespace: String,
    pod: String,
    behind: bool,
}

impl LoadPod {
    /// Resumes WAL replay on the lagging standby, if there is one. Call this just before the fault, so that
    /// the standby is replaying again but has not caught up yet.
    pub(crate) async fn release(&self, world: &E2eWorld) -> Result<()> {
        if self.behind { faults::end_all(world).await.context("let the standby replay") } else { Ok(()) }
    }

    pub(crate) async fn end(self, world: &E2eWorld) -> Result<()> {
        world.delete_pod(&self.namespace, &self.pod, Some(0)).await
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn a_load_is_called_as_on_the_command_line() {
        for load in BackgroundLoad::value_variants() {
            assert_eq!(load.to_possible_value().unwrap().get_name(), load.name());
        }
    }
}

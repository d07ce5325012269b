//! Load during a fault: other clients, a standby that lags, or pages that are not written yet.
//!
//! Every system gets the same load, from a separate pod that runs the programs of the image of the system.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, LogParams, PostParams};
use serde_json::{Value, json};

use super::system::System;
use crate::cluster::Cluster;
use crate::faults::{self, Victim};
use crate::wait;
use crate::world::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Load {
    /// `pgbench` with 16 clients, before and after the fault.
    Pgbench,
    /// The same, and one standby has replayed nothing for two minutes; it goes on when the fault is made.
    Backlog,
    /// 8 GB of pages that the primary has changed and not yet written.
    DirtyPages,
}

/// For how long a standby replays nothing.
const BEHIND: Duration = Duration::from_secs(120);
/// For the data to be there and the load to begin; catches a hang.
const BEGINS: Duration = Duration::from_secs(600);
/// What a load's last preparation prints, as `pgbench` does every second.
const READY: &str = "progress:";

/// Fills tables once, then lets clients run; when all of them have lost their connection, others follow.
const PGBENCH: &str = "pgbench --initialize --quiet --scale=16 \"$URI\" && for run in $(seq 1000); do \
     pgbench --no-vacuum --client=16 --jobs=2 --time=3600 --progress=1 \"$URI\"; sleep 0.1; done";
/// Rows of 1 kB that stay in memory, since no checkpoint is due.
const DIRTY_PAGES: &str = "psql \"$URI\" --quiet --set=ON_ERROR_STOP=1 --command='DROP TABLE IF EXISTS dirty' \
     --command='CREATE TABLE dirty (x text)' \
     --command=\"INSERT INTO dirty SELECT repeat('x', 1000) FROM generate_series(1, 7000000)\" \
     && echo progress: written && sleep 3600";

impl Load {
    /// As on the command line and in lines.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pgbench => "pgbench",
            Self::Backlog => "backlog",
            Self::DirtyPages => "dirty-pages",
        }
    }

    /// Parameters of PostgreSQL that every system needs for it.
    pub(crate) fn parameters(self) -> Value {
        match self {
            Self::Pgbench | Self::Backlog => json!({"max_wal_size": "4GB"}),
            Self::DirtyPages => {
                json!({"shared_buffers": "9GB", "max_wal_size": "32GB", "checkpoint_timeout": "1h"})
            }
        }
    }

    /// What the spec of a PostgresCluster needs for it.
    pub(crate) fn spec(self) -> Value {
        let postgres = json!({"parameters": self.parameters()});
        if self != Self::DirtyPages {
            return json!({"postgres": postgres});
        }
        // A standby has as many dirty pages, and all members share the memory of one machine.
        let resources = json!({"requests": {"cpu": "100m", "memory": "1Gi"}});
        json!({"postgres": postgres, "instances": 2, "resources": resources, "storage": {"size": "100Gi"}})
    }

    /// Starts the load, and returns when the fault can be caused.
    pub(crate) async fn begin<S: System>(
        self,
        world: &World,
        system: &S,
        victim: &Victim,
    ) -> Result<Running> {
        let cluster = system.cluster();
        let pod = format!("load-{}", world.next_number());
        let running = Running { namespace: cluster.namespace.clone(), pod, behind: self == Self::Backlog };
        let pods = world.api::<Pod>(&running.namespace);
        let primary = pods.get(&victim.pod).await.context("look for the primary's image")?;
        let containers = primary.spec.map(|spec| spec.containers).unwrap_or_default();
        let image = containers.into_iter().find(|one| one.name == victim.container).and_then(|one| one.image);
        let node = world.node_besides(&[&victim.node]).await?;
        let manifest = self.manifest(cluster, &running.pod, &node, &image.context("it has no image")?);
        let pod: Pod = serde_json::from_value(manifest).context("read the pod of a load")?;
        pods.create(&PostParams::default(), &pod).await.context("create the pod of a load")?;
        let ((ended, log), _) = wait::until("the load has begun", BEGINS, async || {
            let status = pods.get_status(&running.pod).await?.status.unwrap_or_default();
            let ended = matches!(status.phase.as_deref(), Some("Failed" | "Succeeded"));
            let last = LogParams { tail_lines: Some(3), ..LogParams::default() };
            let log = pods.logs(&running.pod, &last).await?;
            Ok(if ended || log.contains(READY) { Ok((ended, log)) } else { Err(log) })
        })
        .await?;
        ensure!(!ended, "the load ended before the fault: {log}");
        if running.behind {
            faults::stop_replay(world, victim).await?;
            // Part of the load, not a wait for anything.
            tokio::time::sleep(BEHIND).await;
        }
        Ok(running)
    }

    fn manifest(self, cluster: &Cluster, pod: &str, node: &str, image: &str) -> Value {
        let script = if self == Self::DirtyPages { DIRTY_PAGES } else { PGBENCH };
        let secret = names::app_secret(&cluster.name);
        json!({
            "metadata": {"name": pod, "labels": {"app": "matriarch-load"}},
            "spec": {
                "restartPolicy": "Never",
                "activeDeadlineSeconds": 3600,
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "nodeSelector": {"kubernetes.io/hostname": node},
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": 999, "runAsGroup": 999,
                    "seccompProfile": {"type": "RuntimeDefault"},
                },
                "containers": [{
                    "name": "load",
                    "image": image,
                    "imagePullPolicy": "IfNotPresent",
                    "command": ["sh", "-c", script],
                    "env": [
                        {"name": "URI", "valueFrom": {"secretKeyRef": {"name": secret, "key": "libpq-uri"}}},
                        {"name": "PGSSLROOTCERT", "value": "/app/ca.crt"},
                    ],
                    "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
                    "volumeMounts": [{"name": "app", "mountPath": "/app", "readOnly": true}],
                }],
                "volumes": [{
                    "name": "app",
                    "secret": {"secretName": secret, "items": [{"key": "ca.crt", "path": "ca.crt"}]},
                }],
            }
        })
    }
}

/// A load that has begun.
#[derive(Debug)]
pub(crate) struct Running {
    namespace: String,
    pod: String,
    behind: bool,
}

impl Running {
    /// Lets a standby that lags replay again just before the fault: it still has its backlog then, but is not broken.
    pub(crate) async fn release(&self, world: &World) -> Result<()> {
        if self.behind { faults::mend(world).await.context("let the standby replay") } else { Ok(()) }
    }

    pub(crate) async fn end(self, world: &World) -> Result<()> {
        let now = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
        let deleted = world.api::<Pod>(&self.namespace).delete(&self.pod, &now).await;
        deleted.map(drop).context("delete the pod of a load")
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn a_load_is_called_as_on_the_command_line() {
        for load in Load::value_variants() {
            assert_eq!(load.to_possible_value().unwrap().get_name(), load.name());
        }
    }
}

//! The pod with the programs of `tests/drivers`, with the connection Secret as an application has it.

use std::time::Duration;

use anyhow::{Context, Result};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, LogParams, PostParams};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::wait;
use crate::world::World;

/// The image that `cargo xtask images load --extra drivers` makes.
const IMAGE: &str = "rig.test/drivers:dev";

/// A pod that runs programs and ends.
pub(super) struct Programs {
    name: &'static str,
    pods: Api<Pod>,
}

impl Programs {
    /// Starts these containers beside the cluster.
    pub(super) async fn start(
        world: &World,
        cluster: &Cluster,
        name: &'static str,
        containers: &[Value],
    ) -> Result<Self> {
        let pods = world.api::<Pod>(&cluster.namespace);
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": name},
            "spec": {
                "restartPolicy": "Never",
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": 999, "runAsGroup": 999, "fsGroup": 999,
                    "seccompProfile": {"type": "RuntimeDefault"},
                },
                "containers": containers,
                "volumes": [{"name": "app", "secret": {"secretName": names::app_secret(&cluster.name)}}],
            }
        }))?;
        pods.create(&PostParams::default(), &pod).await.with_context(|| format!("create the pod {name}"))?;
        Ok(Self { name, pods })
    }

    /// Waits until every container has ended.
    pub(super) async fn end(&self, bound: Duration) -> Result<()> {
        wait::until(&format!("the programs of {} have ended", self.name), bound, async || {
            let status = self.pods.get(self.name).await?.status.unwrap_or_default();
            let phase = status.phase.clone().unwrap_or_default();
            wait::when(phase == "Succeeded" || phase == "Failed", || format!("{status:?}"))
        })
        .await?;
        Ok(())
    }

    /// What a container has printed so far.
    pub(super) async fn log(&self, container: &str) -> Result<String> {
        let parameters = LogParams { container: Some(container.to_owned()), ..LogParams::default() };
        self.pods
            .logs(self.name, &parameters)
            .await
            .with_context(|| format!("read the log of {container} in {}", self.name))
    }

    pub(super) async fn delete(self) -> Result<()> {
        let deleted = self.pods.delete(self.name, &DeleteParams::default()).await;
        deleted.map(drop).with_context(|| format!("delete the pod {}", self.name))
    }
}

/// A container that runs the programs with these arguments.
pub(super) fn container(name: &str, arguments: &[&str], environment: &Value) -> Value {
    json!({
        "name": name,
        "image": IMAGE,
        "imagePullPolicy": "IfNotPresent",
        "args": arguments,
        "env": [
            {"name": "SECRET", "value": "/app"},
            // The documented line for node-postgres.
            {"name": "NODE_EXTRA_CA_CERTS", "value": "/app/ca.crt"},
        ],
        "envFrom": environment,
        // The low CPU limit exposes timeouts that are too short for a slow start.
        "resources": {"requests": {"cpu": "10m"}, "limits": {"cpu": "500m"}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "app", "mountPath": "/app", "readOnly": true}],
    })
}

//! Runs the programs in `tests/drivers`, which test PostgreSQL client libraries. Their pod mounts the Secret
//! `<cluster>-app`, as an application's pod would.

use std::time::Duration;

use anyhow::{Context, Result};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, LogParams, PostParams};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::steps::restricted_pod_spec;
use crate::wait;
use crate::world::E2eWorld;

/// The image that `cargo xtask images load --extra drivers` makes.
const IMAGE: &str = "rig.test/drivers:dev";

pub(super) struct DriverPod {
    name: &'static str,
    pods: Api<Pod>,
}

impl DriverPod {
    pub(super) async fn start(
        world: &E2eWorld,
        cluster: &Cluster,
        name: &'static str,
        containers: &[Value],
    ) -> Result<Self> {
        let pods = world.api::<Pod>(&cluster.namespace);
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": name},
            "spec": restricted_pod_spec(&json!({
                "restartPolicy": "Never",
                "containers": containers,
                "volumes": [{"name": "app", "secret": {"secretName": names::app_secret(&cluster.name)}}],
            }))
        }))?;
        pods.create(&PostParams::default(), &pod).await.with_context(|| format!("create the pod {name}"))?;
        Ok(Self { name, pods })
    }

    pub(super) async fn wait_until_ended(&self, timeout: Duration) -> Result<()> {
        wait::until(&format!("the programs of {} have ended", self.name), timeout, async || {
            let status = self.pods.get(self.name).await?.status.unwrap_or_default();
            let phase = status.phase.clone().unwrap_or_default();
            wait::when(phase == "Succeeded" || phase == "Failed", || format!("{status:?}"))
        })
        .await
    }

    pub(super) async fn log(&self, container: &str) -> Result<String> {
        let parameters = LogParams { container: Some(container.to_owned()), ..LogParams::default() };
        let log = self.pods.logs(self.name, &parameters).await;
        log.with_context(|| format!("read the log of {container} in {}", self.name))
    }

    pub(super) async fn delete(self) -> Result<()> {
        let deleted = self.pods.delete(self.name, &DeleteParams::default()).await;
        deleted.map(drop).with_context(|| format!("delete the pod {}", self.name))
    }
}

/// Returns a container that runs `tests/drivers/run.sh` with `arguments`.
pub(super) fn container(name: &str, arguments: &[&str], environment: &Value) -> Value {
    json!({
        "name": name,
        "image": IMAGE,
        "imagePullPolicy": "IfNotPresent",
        "args": arguments,
        "env": [
            {"name": "SECRET", "value": "/app"},
            // `docs/connect.md` tells users of node-postgres to set this variable.
            {"name": "NODE_EXTRA_CA_CERTS", "value": "/app/ca.crt"},
        ],
        "envFrom": environment,
        // The low CPU limit exposes timeouts that are too short for a slow start.
        "resources": {"requests": {"cpu": "10m"}, "limits": {"cpu": "500m"}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "app", "mountPath": "/app", "readOnly": true}],
    })
}

//! The demonstration's client: a pod that writes rows. xtask queries it through the API server's proxy.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{CLUSTER, NAMESPACE, kubectl, until};
use crate::command;
use crate::deploy::DeployTarget;

const POD: &str = "client";
const PORT: u16 = 8080;

pub(super) struct DemoClient<'a> {
    target: &'a DeployTarget,
}

/// Starts the client and waits for its first acknowledged rows.
pub(super) fn start<'a>(target: &'a DeployTarget, image: &str) -> Result<DemoClient<'a>> {
    let mut create = target.kubectl(["create", "--filename", "-"])?;
    command::feed(&mut create, manifest(image).to_string().as_bytes())?;
    let client = DemoClient { target };
    until(|| {
        let logs: Vec<Value> = client.page("summary")?;
        let writing = !logs.is_empty() && logs.iter().all(|log| number(log, "ok") >= 20);
        Ok(if writing { Ok(()) } else { Err(Value::from(logs).to_string()) })
    })
    .context("a client that writes")?;
    Ok(client)
}

/// Returns the microseconds since 1970, the unit of time in the client's HTTP API.
pub(super) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

impl DemoClient<'_> {
    /// Waits until each writer has completed a write that began after `since`. Then describes each writer's
    /// longest gap between acknowledgments. One writer keeps its connection; the other opens new ones.
    pub(super) fn resumed(&self, since: u64) -> Result<String> {
        let logs = until(|| {
            let logs: Vec<Value> = self.page(&format!("summary?from={since}"))?;
            let going = logs.iter().all(|log| number(log, "ok_begun") > 0);
            Ok(if going { Ok(logs) } else { Err(Value::from(logs).to_string()) })
        })
        .context("writes after the primary's death")?;
        let gaps: Vec<String> = logs
            .iter()
            .map(|log| {
                let ms = log.pointer("/longest_gap/ms").and_then(Value::as_u64).unwrap_or(0);
                format!("{} ms with {}", ms, kind(log))
            })
            .collect();
        Ok(format!("longest time without an acknowledged write: {}", gaps.join(", ")))
    }

    /// Stops the writers and compares their logs with the database.
    pub(super) fn judge(&self) -> Result<String> {
        self.page::<Value>("stop")?;
        let verdict: Value =
            until(|| self.page("report").map(Ok)).context("comparing the client's log with the database")?;
        let (violations, unjudged) = (&verdict["violations"], &verdict["unjudged"]);
        ensure!(verdict["clean"] == true, "violations: {violations}; not checked: {unjudged}");
        let logs = verdict["writers"].as_array().context("the verdict names no writers")?;
        let sum = |key: &str| logs.iter().map(|log| number(log, key)).sum::<u64>();
        ensure!(sum("found") == sum("ok"), "{} of {} rows found", sum("found"), sum("ok"));
        Ok(format!("{} acknowledged rows, {} of them found: all", sum("ok"), sum("found")))
    }

    pub(super) fn remove(self) -> Result<()> {
        kubectl(self.target, ["delete", "pod", POD, "--grace-period=1", "--wait=false"]).map(drop)
    }

    fn page<T: DeserializeOwned>(&self, page: &str) -> Result<T> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{POD}:{PORT}/proxy/{page}");
        let text = command::output(&mut self.target.kubectl(["get", "--raw", &path])?)?;
        serde_json::from_str(&text).with_context(|| format!("reading {page}: {text}"))
    }
}

fn number(log: &Value, key: &str) -> u64 {
    log[key].as_u64().unwrap_or(0)
}

fn kind(log: &Value) -> &'static str {
    if log["mode"] == "fresh" { "new connections" } else { "a kept connection" }
}

fn manifest(image: &str) -> Value {
    let secret = format!("{CLUSTER}-app");
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": POD, "namespace": NAMESPACE},
        "spec": {
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": 65532, "runAsGroup": 65532, "fsGroup": 65532,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [{
                "name": "client", "image": image, "imagePullPolicy": "IfNotPresent",
                "args": ["write", "--ca-file", "/app/ca.crt", "--kept", "5ms", "--fresh", "25ms"],
                "env": [{"name": "URI", "valueFrom": {"secretKeyRef": {"name": secret, "key": "libpq-uri"}}}],
                "securityContext": {
                    "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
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
        },
    })
}

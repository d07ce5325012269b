//! The demonstration's client: a pod that inserts row by row, and retries nothing.
//! xtask queries it through the API server's proxy.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{CLUSTER, NAMESPACE, kubectl, until};
use crate::command;
use crate::deploy::DeployTarget;

const PORT: u16 = 8080;
pub(super) const HEADING: &str =
    "         inserted  failed  outcome unknown  lost  duplicated  longest pause";

/// How a client reaches the primary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Direct,
    Proxy,
}

impl Route {
    fn pod(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Proxy => "proxied",
        }
    }

    /// The key of the URI in the application's Secret.
    fn key(self) -> &'static str {
        match self {
            Self::Direct => "libpq-uri",
            Self::Proxy => "proxy-libpq-uri",
        }
    }
}

pub(super) struct DemoClient<'a> {
    target: &'a DeployTarget,
    route: Route,
}

/// Starts the client and waits for its first acknowledged rows.
pub(super) fn start<'a>(target: &'a DeployTarget, image: &str, route: Route) -> Result<DemoClient<'a>> {
    let mut create = target.kubectl(["create", "--filename", "-"])?;
    command::feed(&mut create, manifest(image, route).to_string().as_bytes())?;
    let client = DemoClient { target, route };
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
    /// Waits until a write has succeeded that began after `since`. Returns the longest pause in milliseconds.
    pub(super) fn resumed(&self, since: u64) -> Result<u64> {
        until(|| {
            let [log]: [Value; 1] = self.page(&format!("summary?from={since}"))?;
            let pause = log.pointer("/longest_gap/ms").and_then(Value::as_u64);
            Ok(pause.filter(|_| number(&log, "ok_begun") > 0).ok_or_else(|| log.to_string()))
        })
        .context("writes after the primary's death")
    }

    /// Stops the writer and compares its log with the database. Returns a row under [`HEADING`].
    pub(super) fn judge(&self, pause_ms: u64) -> Result<String> {
        self.page::<Value>("stop")?;
        let verdict: Value =
            until(|| self.page("report").map(Ok)).context("comparing the client's log with the database")?;
        let (violations, unjudged) = (&verdict["violations"], &verdict["unjudged"]);
        ensure!(verdict["clean"] == true, "violations: {violations}; not checked: {unjudged}");
        let logs = verdict["writers"].as_array().context("the verdict names no writers")?;
        let sum = |key: &str| logs.iter().map(|log| number(log, key)).sum::<u64>();
        ensure!(sum("found") == sum("ok"), "{} of {} rows found", sum("found"), sum("ok"));
        let [ok, error, unknown, lost, twice] = ["ok", "error", "unknown", "lost", "duplicated"].map(sum);
        ensure!(self.route == Route::Direct || error + unknown == 0, "errors through the proxy: {logs:?}");
        let route = self.route.pod();
        Ok(format!("{route:<8}{ok:>9}{error:>8}{unknown:>17}{lost:>6}{twice:>12}{pause_ms:>12} ms"))
    }

    pub(super) fn remove(self) -> Result<()> {
        kubectl(self.target, ["delete", "pod", self.route.pod(), "--grace-period=1", "--wait=false"])
            .map(drop)
    }

    fn page<T: DeserializeOwned>(&self, page: &str) -> Result<T> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{}:{PORT}/proxy/{page}", self.route.pod());
        let text = command::output(&mut self.target.kubectl(["get", "--raw", &path])?)?;
        serde_json::from_str(&text).with_context(|| format!("reading {page}: {text}"))
    }
}

fn number(log: &Value, key: &str) -> u64 {
    log[key].as_u64().unwrap_or(0)
}

fn manifest(image: &str, route: Route) -> Value {
    let secret = format!("{CLUSTER}-app");
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": route.pod(), "namespace": NAMESPACE},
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
                "args": ["write", "--id", route.pod(), "--ca-file", "/app/ca.crt", "--kept", "1ms"],
                "env": [{"name": "URI", "valueFrom": {"secretKeyRef": {"name": secret, "key": route.key()}}}],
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

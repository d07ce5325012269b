//! The demonstration's session: a psql that is connected through the session proxy, and never reconnects.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{CLUSTER, NAMESPACE, kubectl, print_step, until};
use crate::command;
use crate::deploy::DeployTarget;

const POD: &str = "session";
const NOTE: &str = "set before the primary died";
/// Prints a line such as `10.0.1.5|<NOTE>` twice a second, until the first error.
const QUERY: &str = r"SELECT inet_server_addr(), current_setting('demo.note') \watch 0.5";

pub(super) struct DemoSession<'a> {
    target: &'a DeployTarget,
    first: String,
}

pub(super) fn start_proxy(target: &DeployTarget) -> Result<()> {
    let patch = r#"{"spec":{"proxy":{}}}"#;
    print_step(&format!("kubectl patch postgrescluster {CLUSTER} --type=merge --patch '{patch}'"));
    kubectl(target, ["patch", "postgrescluster", CLUSTER, "--type=merge", "--patch", patch]).map(drop)
}

/// Starts psql from the image of `member`, and waits for its first answer.
pub(super) fn start<'a>(target: &'a DeployTarget, member: &str) -> Result<DemoSession<'a>> {
    kubectl(target, ["wait", "postgrescluster", CLUSTER, "--for=condition=ProxyReady", "--timeout=240s"])?;
    let image = kubectl(target, ["get", "pod", member, "--output=jsonpath={.spec.containers[0].image}"])?;
    // A node needs a moment to route a new Service.
    let script = r#"until psql -XAtc '' "$URI" 2> /dev/null; do sleep 1; done; printf '%s\n' "$@" | psql -XAtq "$URI""#;
    let secret = json!({"name": format!("{CLUSTER}-app"), "key": "proxy-libpq-uri"});
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": POD, "namespace": NAMESPACE},
        "spec": {
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "securityContext": {"runAsNonRoot": true, "runAsUser": 999, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "psql", "image": image.trim(), "imagePullPolicy": "IfNotPresent",
                "command": ["sh", "-c", script, "sh", format!("SET demo.note = '{NOTE}';"), QUERY],
                "env": [{"name": "URI", "valueFrom": {"secretKeyRef": secret}}],
                "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
            }],
        },
    });
    command::feed(&mut target.kubectl(["create", "--filename", "-"])?, pod.to_string().as_bytes())?;
    let first = until(|| {
        let log = kubectl(target, ["logs", POD])?;
        Ok(log.lines().find(|line| line.ends_with(NOTE)).map(str::to_owned).ok_or(log))
    });
    Ok(DemoSession { target, first: first.context("a session through the proxy")? })
}

impl DemoSession<'_> {
    /// Waits until another server has answered, and describes that.
    pub(super) fn wait_for_other_server(&self) -> Result<String> {
        let other = until(|| {
            let log = kubectl(self.target, ["logs", POD])?;
            Ok(log.lines().find(|line| !line.is_empty() && *line != self.first).map(str::to_owned).ok_or(log))
        })?;
        ensure!(other.ends_with(NOTE), "the session did not outlive the primary: {other}");
        let server = |line: &str| line.split('|').next().unwrap_or_default().to_owned();
        let (before, after) = (server(&self.first), server(&other));
        Ok(format!("the same psql session went on from {before} to {after}, and still has its value"))
    }

    pub(super) fn remove(self) -> Result<()> {
        kubectl(self.target, ["delete", "pod", POD, "--grace-period=1", "--wait=false"]).map(drop)
    }
}

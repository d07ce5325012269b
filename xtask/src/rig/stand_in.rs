//! Gives the rig one trait of a platform that the tests cannot have. Such a *stand-in* proves nothing else about it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::control::kubectl;
use super::layout::{RigLayout, RigNode, Setup};
use super::node;
use crate::{command, packages};

/// The file in which kine keeps all objects.
pub(super) const KINE_DATABASE: &str = "kine.db";
const TRAIT_TIMEOUT: Duration = Duration::from_secs(60);
const AUTOPILOT_GRACE_SECONDS: u32 = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
pub(crate) enum StandIn {
    /// The API server ends a connection after one in fifty requests, with HTTP/2's GOAWAY.
    Eks,
    /// kine on SQLite takes the place of etcd.
    K3s,
    /// The kubelet's directory, which holds the emptyDir volumes, is mounted with `noexec`.
    Talos,
    /// Admission changes each pod: it shortens the grace period, and makes a memory request a limit too.
    Autopilot,
}

impl StandIn {
    pub(super) fn api_server_options(self) -> &'static [&'static str] {
        match self {
            Self::Eks => &["--goaway-chance=0.02"],
            Self::Autopilot => &[
                "--feature-gates=MutatingAdmissionPolicy=true",
                "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
            ],
            Self::K3s | Self::Talos => &[],
        }
    }

    /// A stand-in without its trait would pass every test. A new API server needs a moment to admit pods.
    pub(super) fn wait_until_in_effect(self, layout: &RigLayout, setup: &Setup) -> Result<()> {
        let mut last_error = String::new();
        command::wait_until(TRAIT_TIMEOUT, Duration::from_secs(1), "it is not in effect", || {
            Ok(self
                .is_in_effect(layout, setup)
                .inspect_err(|it| last_error = format!("{it:#}"))
                .unwrap_or(false))
        })
        .with_context(|| format!("the rig lacks the trait of {self:?} {last_error}"))
    }

    fn is_in_effect(self, layout: &RigLayout, setup: &Setup) -> Result<bool> {
        match self {
            Self::Eks => Ok(count_connections(setup.relay_port)? > 1),
            Self::K3s => Ok(layout.path(KINE_DATABASE).exists() && !layout.path("etcd").exists()),
            Self::Talos => {
                let mut options = node::inside(layout, RigNode(1))?;
                options.args(["findmnt", "--noheadings", "--output=OPTIONS", "/var/lib/kubelet"]);
                Ok(command::output(&mut options)?.contains("noexec"))
            }
            Self::Autopilot => {
                let container =
                    json!({"name": "a", "image": "a", "resources": {"requests": {"memory": "1Mi"}}});
                let spec = json!({"terminationGracePeriodSeconds": 1800, "containers": [container]});
                let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec});
                let mut create = kubectl(layout, &setup.programs);
                create.args(["create", "--dry-run=server", "--filename=-", "--output=json"]);
                let admitted: Value =
                    serde_json::from_str(&command::feed(&mut create, pod.to_string().as_bytes())?)?;
                let spec = &admitted["spec"];
                Ok(spec["terminationGracePeriodSeconds"] == AUTOPILOT_GRACE_SECONDS
                    && spec["containers"][0]["resources"]["limits"]["memory"] == "1Mi")
            }
        }
    }
}

/// Returns how many connections curl needs for 500 requests over HTTP/2.
fn count_connections(port: u16) -> Result<usize> {
    packages::provide("curl", "curl")?;
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--insecure",
        "--http2",
        "--noproxy",
        "*",
        "--write-out",
        "\nconnects=%{num_connects}\n",
    ]);
    let printed = command::output(curl.arg(format!("https://127.0.0.1:{port}/livez?[1-500]")))?;
    ensure!(printed.contains("connects="), "curl has printed {printed}");
    let counts = printed.lines().filter_map(|line| line.strip_prefix("connects="));
    counts.map(|count| count.parse::<usize>().context("reading curl's count")).sum()
}

/// The policy that stands in for Autopilot's webhook, with its binding.
pub(super) fn autopilot_policy() -> Value {
    let limits = |list: &str| {
        let expression = format!(
            "Object{{spec: Object.spec{{{list}: object.spec.?{list}.orValue([])
                .filter(it, it.?resources.?requests.?memory.hasValue() && !it.?resources.?limits.?memory.hasValue())
                .map(it, Object.spec.{list}{{name: it.name,
                    resources: Object.spec.{list}.resources{{limits: {{'memory': it.resources.requests.memory}}}}}})}}}}"
        );
        json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}})
    };
    let grace = format!(
        "object.spec.terminationGracePeriodSeconds <= {AUTOPILOT_GRACE_SECONDS} ? [] : \
         [JSONPatch{{op: 'replace', path: '/spec/terminationGracePeriodSeconds', value: {AUTOPILOT_GRACE_SECONDS}}}]"
    );
    let grace = json!({"patchType": "JSONPatch", "jsonPatch": {"expression": grace}});
    let pods =
        json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
    let version = "admissionregistration.k8s.io/v1beta1";
    json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": version, "kind": "MutatingAdmissionPolicy", "metadata": {"name": "autopilot"},
         "spec": {"matchConstraints": {"resourceRules": [pods]}, "reinvocationPolicy": "Never", "failurePolicy": "Fail",
                  "mutations": [grace, limits("initContainers"), limits("containers")]}},
        {"apiVersion": version, "kind": "MutatingAdmissionPolicyBinding", "metadata": {"name": "autopilot"},
         "spec": {"policyName": "autopilot"}},
    ]})
}

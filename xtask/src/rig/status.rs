//! Reports the state of the rig's components and nodes.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context, Result};
use serde_json::Value;

use super::layout::{RigLayout, RigNode, Setup};
use super::process::recorded;
use super::{api_faults, cgroup, control, net, node};
use crate::command;
use crate::golang::RigPrograms;

/// Prints the state of every part. The exit code is 0 only if all parts are healthy.
pub(crate) fn run(layout: &RigLayout) -> Result<ExitCode> {
    let Some(setup) = layout.setup()? else {
        println!("the rig is down");
        return Ok(ExitCode::FAILURE);
    };
    let mut out = std::io::stdout().lock();
    let mut is_healthy = setup.complete;
    let fsync = if setup.fsync { "with fsync" } else { "without fsync" };
    writeln!(out, "Kubernetes {}, {} nodes, etcd {fsync}", setup.kubernetes, setup.nodes)?;
    if !setup.complete {
        writeln!(out, "the start of the rig was interrupted")?;
    }
    for &component in control::components(&setup) {
        let state = match recorded(layout, component) {
            Some(identity) if stopped(identity.pid) => "stopped",
            Some(identity) if identity.alive() => "running",
            _ => "dead",
        };
        is_healthy &= state == "running";
        let pid = recorded(layout, component).map_or_else(String::new, |identity| identity.pid.to_string());
        writeln!(out, "{component:20} {state:10} {pid}")?;
    }
    let ready = list_nodes(layout, &setup.programs);
    for node in setup.nodes() {
        let state = node_state(layout, node);
        let condition = match ready.as_ref().ok().and_then(|ready| is_ready(ready, node)) {
            Some(true) => "Ready",
            Some(false) => "NotReady",
            None => "unknown to the API server",
        };
        is_healthy &= state == "running" && condition == "Ready";
        writeln!(
            out,
            "{:20} {:10} {} {}",
            node.name(),
            [state, condition].join(", "),
            setup.stack.join(|family| family.node(node.0)),
            setup.stack.join(|family| family.pods_of(node.0)),
        )?;
    }
    writeln!(out, "relay                127.0.0.1:{}", setup.relay_port)?;
    writeln!(out, "kubeconfig           {}", layout.kubeconfig().display())?;
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Whether every program is running, every node is ready, and no injected fault is active.
pub(crate) fn healthy(layout: &RigLayout, setup: &Setup) -> bool {
    let running =
        |name: &str| recorded(layout, name).is_some_and(|found| found.alive() && !stopped(found.pid));
    api_faults::none_active(layout)
        && control::components(setup).iter().copied().all(running)
        && setup.nodes().all(|node| node_state(layout, node) == "running")
        && list_nodes(layout, &setup.programs)
            .is_ok_and(|ready| setup.nodes().all(|node| is_ready(&ready, node) == Some(true)))
}

pub(crate) fn print_usage_hint(layout: &RigLayout, setup: &Setup) {
    println!("export KUBECONFIG={}", layout.kubeconfig().display());
    eprintln!(
        "the API server is at 127.0.0.1:{}; `cargo xtask rig kubectl get nodes`, `cargo xtask rig down`",
        setup.relay_port
    );
}

fn node_state(layout: &RigLayout, node: RigNode) -> &'static str {
    if !node::running(layout, node) {
        "dead"
    } else if !net::plugged(node) {
        "cut"
    } else if cgroup::frozen(&node.cgroup()) {
        "frozen"
    } else {
        "running"
    }
}

fn list_nodes(layout: &RigLayout, programs: &RigPrograms) -> Result<Value> {
    let mut get = control::kubectl(layout, programs);
    get.args(["get", "nodes", "-o", "json", "--request-timeout=3s"]);
    serde_json::from_str(&command::output(&mut get)?).context("reading the list of nodes")
}

fn is_ready(nodes: &Value, node: RigNode) -> Option<bool> {
    let name = node.name();
    let found = nodes["items"].as_array()?.iter().find(|item| item["metadata"]["name"] == name.as_str())?;
    let conditions = found["status"]["conditions"].as_array()?;
    Some(conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True"))
}

fn stopped(pid: i32) -> bool {
    process_tree::ProcessStat::read(pid).is_ok_and(|stat| stat.stopped)
}

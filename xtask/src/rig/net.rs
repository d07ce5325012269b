//! The networks of the rig. The control plane has a network namespace with a bridge. Each node has its own
//! network namespace, a veth pair (its "cable") to the bridge, and routes to the pods of the other nodes. No
//! interface leads out of these namespaces.

use std::fs;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::thread;

use anyhow::{Context, Result, anyhow};
use rustix::thread::LinkNameSpaceType;

use super::addresses::Stack;
use super::layout::{RigNode, Setup, control_netns, netns_prefix};
use crate::{command, files, packages};

pub(crate) fn exists(netns: &str) -> bool {
    Path::new("/run/netns").join(netns).exists()
}

pub(crate) fn ours() -> Vec<String> {
    let prefix = netns_prefix();
    files::names("/run/netns", "").into_iter().filter(|name| name.starts_with(&prefix)).collect()
}

/// The bridge needs a fixed MAC address. By default, a bridge uses the lowest address among its ports, so
/// killing a node could change the bridge's address. The other nodes would then lose the control plane until
/// their ARP or NDP entries expire.
const BRIDGE_MAC: &str = "02:6d:61:74:72:01";

pub(crate) fn create_control(stack: Stack) -> Result<()> {
    if exists(&control_netns()) {
        return Ok(());
    }
    create_namespace(&control_netns(), stack)?;
    let mut lines = vec![format!("link add br0 address {BRIDGE_MAC} up type bridge")];
    for family in stack.on_bridge() {
        lines.extend(
            [family.control, family.dns].map(|it| format!("addr add {it}/{} dev br0", family.prefix)),
        );
    }
    batch(&control_netns(), &lines)
}

pub(crate) fn create_node(node: RigNode, setup: &Setup) -> Result<()> {
    let netns = node.netns();
    let made = make_node(node, &netns, setup);
    if made.is_err() {
        delete_node(node)?;
    }
    made
}

fn make_node(node: RigNode, netns: &str, setup: &Setup) -> Result<()> {
    create_namespace(netns, setup.stack)?;
    let mut outside = vec![
        format!("link add {} type veth peer name eth0 netns {netns}", node.cable()),
        format!("link set {} master br0 up", node.cable()),
    ];
    let mut inside = vec!["link set eth0 up".to_owned()];
    for family in setup.stack.on_bridge() {
        let route = |to: RigNode| format!("route replace {} via {}", family.pods_of(to.0), family.node(to.0));
        outside.push(route(node));
        inside.push(format!("addr add {}/{} dev eth0", family.node(node.0), family.prefix));
        inside.push(format!("route add {} via {}", family.default_route, family.control));
        inside.extend(setup.nodes().filter(|other| *other != node).map(route));
    }
    batch(&control_netns(), &outside)?;
    batch(netns, &inside)
}

pub(crate) fn delete_node(node: RigNode) -> Result<()> {
    // Delete the cable explicitly. Deleting the namespace removes the cable too, but asynchronously, so the
    // cable's name would stay in use for a while.
    let _ = batch(&control_netns(), &[format!("link delete {}", node.cable())]);
    delete(&node.netns())
}

/// Plugs or unplugs a node's cable. Unplugging stops traffic in both directions, even on open connections.
pub(crate) fn plug(node: RigNode, plugged: bool) -> Result<()> {
    let state = if plugged { "up" } else { "down" };
    batch(&control_netns(), &[format!("link set {} {state}", node.cable())])
}

/// Whether the node's cable exists. A killed node has none.
pub(crate) fn cabled(node: RigNode) -> bool {
    let show = ["-n", &control_netns(), "link", "show", &node.cable()];
    command::output(&mut command::command("ip", show)).is_ok()
}

pub(crate) fn plugged(node: RigNode) -> bool {
    let mut show = command::command("ip", ["-n", &control_netns(), "-json", "link", "show", &node.cable()]);
    command::output(&mut show).is_ok_and(|links| links.contains("\"UP\""))
}

/// Removes a network namespace, together with the cables that end in it.
pub(crate) fn delete(netns: &str) -> Result<()> {
    if !exists(netns) {
        return Ok(());
    }
    let deleted = ip(&["netns", "delete", netns]);
    // An interrupted `ip netns add` leaves a file without a namespace.
    let _ = fs::remove_file(Path::new("/run/netns").join(netns));
    if exists(netns) { deleted } else { Ok(()) }
}

/// Runs `act` inside a network namespace. Sockets that `act` opens stay in that namespace.
pub(crate) fn within<T: Send>(netns: &str, act: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let namespace = fs_err::File::open(Path::new("/run/netns").join(netns))?;
    // Entering a namespace affects only the calling thread, so do it in a temporary thread.
    thread::scope(|scope| {
        let inside = scope.spawn(|| {
            rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .context("entering a network namespace")?;
            act()
        });
        inside.join().map_err(|_| anyhow!("a thread inside a network namespace died"))?
    })
}

/// Without `br_netfilter`, a pod gets no answer through a Service from a pod of the same node. Distributions
/// build it as a module, which nothing loads by itself.
pub(crate) fn load_bridge_filter() -> Result<()> {
    if Path::new("/proc/sys/net/bridge").exists() {
        return Ok(());
    }
    packages::provide("modprobe", "kmod")?;
    let loaded = command::output(&mut command::command("modprobe", ["br_netfilter"]));
    loaded
        .map(drop)
        .context("the rig needs the kernel module br_netfilter; in a container, load it on the host")
}

fn create_namespace(netns: &str, stack: Stack) -> Result<()> {
    ip(&["netns", "add", netns])?;
    for (name, value) in stack.on_bridge().iter().flat_map(|family| family.sysctls) {
        let path = Path::new("/proc/sys/net").join(name);
        within(netns, || fs::write(path, value).with_context(|| format!("setting {name}")))?;
    }
    batch(netns, &["link set lo up".to_owned()])
}

fn ip(arguments: &[&str]) -> Result<()> {
    command::output(Command::new("ip").args(arguments)).map(drop)
}

fn batch(netns: &str, lines: &[String]) -> Result<()> {
    let mut ip = command::command("ip", ["-n", netns, "-batch", "-"]);
    command::feed(&mut ip, (lines.join("\n") + "\n").as_bytes()).map(drop)
}

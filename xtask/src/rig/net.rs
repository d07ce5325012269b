//! The networks of the rig: a namespace with a bridge for the control plane, one per node, a cable from each
//! node to the bridge, and routes between the pod ranges. There is no way out of them, by construction.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::thread;

use anyhow::{Context, Result, anyhow};
use rustix::thread::LinkNameSpaceType;

use super::addresses::Stack;
use super::layout::{Node, Setup, control_netns, netns_prefix};
use crate::command;

/// Whether a network namespace of this name is there.
pub(crate) fn exists(netns: &str) -> bool {
    Path::new("/run/netns").join(netns).exists()
}

/// The network namespaces of the rig that are there.
pub(crate) fn ours() -> Vec<String> {
    let prefix = netns_prefix();
    let entries = fs::read_dir("/run/netns").into_iter().flatten().filter_map(Result::ok);
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with(&prefix)).collect()
}

/// MAC address of the bridge. By default a bridge takes the lowest address of its cables. When that node is killed, the
/// address changes, and the other nodes cannot reach the control plane until their neighbour entries expire.
const BRIDGE: &str = "02:6d:61:74:72:01";

/// Makes the network of the control plane.
pub(crate) fn create_control(stack: Stack) -> Result<()> {
    if exists(&control_netns()) {
        return Ok(());
    }
    create_namespace(&control_netns(), stack)?;
    let mut lines = vec![format!("link add br0 address {BRIDGE} up type bridge")];
    for family in stack.on_bridge() {
        lines.extend(
            [family.control, family.dns].map(|it| format!("addr add {it}/{} dev br0", family.prefix)),
        );
    }
    batch(&control_netns(), &lines)
}

/// Makes the network of a node and plugs it in.
pub(crate) fn create_node(node: Node, setup: &Setup) -> Result<()> {
    let netns = node.netns();
    let made = make_node(node, &netns, setup);
    if made.is_err() {
        delete_node(node)?;
    }
    made
}

fn make_node(node: Node, netns: &str, setup: &Setup) -> Result<()> {
    create_namespace(netns, setup.stack)?;
    let mut outside = vec![
        format!("link add {} type veth peer name eth0 netns {netns}", node.cable()),
        format!("link set {} master br0 up", node.cable()),
    ];
    let mut inside = vec!["link set eth0 up".to_owned()];
    for family in setup.stack.on_bridge() {
        let route = |to: Node| format!("route replace {} via {}", family.pods_of(to.0), family.node(to.0));
        outside.push(route(node));
        inside.push(format!("addr add {}/{} dev eth0", family.node(node.0), family.prefix));
        inside.push(format!("route add {} via {}", family.default_route, family.control));
        inside.extend(setup.nodes().filter(|other| *other != node).map(route));
    }
    batch(&control_netns(), &outside)?;
    batch(netns, &inside)
}

/// Removes a node's network.
pub(crate) fn delete_node(node: Node) -> Result<()> {
    // The kernel takes a namespace down in its own time, and the cable's name would be taken until then.
    let _ = batch(&control_netns(), &[format!("link delete {}", node.cable())]);
    delete(&node.netns())
}

/// Pulls a node's cable, or plugs it in again. Both directions end at once, established connections included.
pub(crate) fn plug(node: Node, plugged: bool) -> Result<()> {
    let state = if plugged { "up" } else { "down" };
    batch(&control_netns(), &[format!("link set {} {state}", node.cable())])
}

/// Whether a node has a cable at all; a dead one has none.
pub(crate) fn cabled(node: Node) -> bool {
    let show = ["-n", &control_netns(), "link", "show", &node.cable()];
    command::output(&mut command::command("ip", show)).is_ok()
}

/// Whether a node's cable is plugged in.
pub(crate) fn plugged(node: Node) -> bool {
    let mut show = command::command("ip", ["-n", &control_netns(), "-json", "link", "show", &node.cable()]);
    command::output(&mut show).is_ok_and(|links| links.contains("\"UP\""))
}

/// Removes a network namespace, together with the cables that end in it.
pub(crate) fn delete(netns: &str) -> Result<()> {
    if !exists(netns) {
        return Ok(());
    }
    let deleted = ip(&["netns", "delete", netns]);
    // A file without a namespace is what an interrupted `ip netns add` leaves.
    let _ = fs::remove_file(Path::new("/run/netns").join(netns));
    if exists(netns) { deleted } else { Ok(()) }
}

/// Does something inside a network namespace. What is opened there stays there.
pub(crate) fn within<T: Send>(netns: &str, act: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let path = Path::new("/run/netns").join(netns);
    let namespace = File::open(&path).with_context(|| format!("opening {}", path.display()))?;
    // A namespace belongs to a thread, so a thread of its own leaves the others where they are.
    thread::scope(|scope| {
        let inside = scope.spawn(|| {
            rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .context("entering a network namespace")?;
            act()
        });
        inside.join().map_err(|_| anyhow!("a thread inside a network namespace died"))?
    })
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

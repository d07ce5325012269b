//! Configures, starts, kills and disconnects one node of the rig.
//!
//! A node is a set of Linux namespaces, with xtask as PID 1 (see [`super::boot`]). Killing PID 1 acts like a
//! power cut, because the kernel then kills all other processes of the node. The node's files are kept, so a
//! restarted node still has its volumes. A node's "cable" is the veth pair that links it to the other nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::addresses::Family;
use super::layout::{RigLayout, RigNode, Setup};
use super::process::{self, ProcessIdentity, Service, recorded};
use super::{cgroup, net, volume};
use crate::files::write;
use crate::images::template;
use crate::{checkout, command};

/// How long the processes of a killed node may take to disappear.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn start(layout: &RigLayout, setup: &Setup, node: RigNode) -> Result<()> {
    if running(layout, node) {
        return Ok(());
    }
    // Recreate the network, because a real reboot also loses routes, rules and connections.
    net::delete_node(node)?;
    net::create_node(node, setup)?;
    if layout.node(node).join("cut").exists() {
        net::plug(node, false)?;
    }
    cgroup::create(&node.cgroup())?;
    write_configuration(layout, setup, node)?;
    template::copy(&setup.images, &layout.node(node).join("containerd"))
        .with_context(|| format!("giving {} its images", node.name()))?;
    let own = checkout::own_program()?;
    let unshare = "unshare --mount --uts --ipc --pid --fork --kill-child=SIGKILL --mount-proc --";
    let mut command: Vec<String> = unshare.split(' ').map(str::to_owned).collect();
    command.push(own.to_string_lossy().into_owned());
    command.extend(["rig", "boot", &node.0.to_string()].map(str::to_owned));
    Service { name: &node.name(), netns: Some(&node.netns()), command }.ensure(layout)
}

pub(crate) fn running(layout: &RigLayout, node: RigNode) -> bool {
    process::running(layout, &node.name()).is_some()
}

/// Simulates a power cut. Unplugs the cable first, so that the other nodes do not see connections being
/// closed: a machine without power cannot close its connections.
pub(crate) fn kill(layout: &RigLayout, node: RigNode) -> Result<()> {
    if net::cabled(node) {
        net::plug(node, false)?;
    }
    volume::heal_on(layout, node)?;
    cgroup::thaw_all(&node.cgroup());
    if let Some(outer) = recorded(layout, &node.name()) {
        for inner in outer.children() {
            inner.signal(Signal::KILL);
        }
        outer.signal(Signal::KILL);
    }
    let failure = format!("processes of {} outlive it", node.name());
    command::wait_until(KILL_TIMEOUT, Duration::from_millis(20), &failure, || {
        Ok(!running(layout, node) && cgroup::processes(&node.cgroup()).is_empty())
    })?;
    net::delete_node(node)
}

/// Unplugs the node's cable, or plugs it in again. An unplugged node stays unplugged when it restarts.
pub(crate) fn cut(layout: &RigLayout, node: RigNode, cut: bool) -> Result<()> {
    let mark = layout.node(node).join("cut");
    if cut {
        write(&mark, "")?;
    } else {
        crate::cache::remove(&mark)?;
    }
    // A killed node has no cable. `start` creates a new cable, and unplugs it if the file "cut" exists.
    if net::cabled(node) { net::plug(node, !cut) } else { Ok(()) }
}

fn first_process(layout: &RigLayout, node: RigNode) -> Result<ProcessIdentity> {
    let outer = process::running(layout, &node.name());
    let first = outer.and_then(|outer| outer.children().into_iter().next());
    first.with_context(|| format!("{} does not run", node.name()))
}

/// The node's root directory with its mounts, as seen from the host.
pub(super) fn root(layout: &RigLayout, node: RigNode) -> Result<PathBuf> {
    Ok(format!("/proc/{}/root", first_process(layout, node)?.pid).into())
}

/// Makes the kubelet and kube-proxy of a running node forget what they have cached. The node starts them again.
pub(super) fn restart_api_clients(layout: &RigLayout, node: RigNode) {
    let configurations = ["kubelet.json", "proxy.json"]
        .map(|file| format!("--config={}", layout.node(node).join(file).display()));
    for child in first_process(layout, node).into_iter().flat_map(ProcessIdentity::children) {
        let arguments = fs::read_to_string(format!("/proc/{}/cmdline", child.pid)).unwrap_or_default();
        if configurations.iter().any(|it| arguments.contains(it)) {
            child.signal(Signal::KILL);
        }
    }
}

pub(crate) fn inside(layout: &RigLayout, node: RigNode) -> Result<Command> {
    let target = first_process(layout, node)?.pid.to_string();
    Ok(command::command(
        "nsenter",
        ["--target", &target, "--mount", "--net", "--pid", "--uts", "--ipc", "--wd=/", "--"],
    ))
}

fn write_configuration(layout: &RigLayout, setup: &Setup, node: RigNode) -> Result<()> {
    let home = layout.node(node);
    for directory in ["kubelet", "containerd", "volumes", "log/pods", "log/containers"] {
        fs_err::create_dir_all(home.join(directory))?;
    }
    write(home.join("cni/10-rig.conflist"), pod_network(setup, node))?;
    write(
        home.join("containerd.toml"),
        containerd(&home, &setup.programs.for_nodes()?.containerd, crate::packages::runc()?),
    )?;
    write(home.join("kubelet.json"), kubelet(layout, setup, node)?)?;
    write(home.join("proxy.json"), proxy(layout, setup, node))
}

fn pod_network(setup: &Setup, node: RigNode) -> String {
    let of_family = |it: &Family| (json!([{"subnet": it.pods_of(node.0)}]), json!({"dst": it.default_route}));
    let (ranges, routes): (Vec<_>, Vec<_>) = setup.stack.families().iter().map(of_family).unzip();
    json!({"cniVersion": "0.4.0", "name": "rig", "plugins": [
        {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": false, "hairpinMode": true,
         "ipam": {"type": "host-local", "ranges": ranges, "routes": routes, "dataDir": "/run/cni-ipam"}},
        {"type": "portmap", "capabilities": {"portMappings": true}}]})
    .to_string()
}

fn containerd(home: &Path, shims: &Path, runc: &str) -> String {
    format!(
        r#"version = 3
root = "{home}/containerd"
state = "/run/containerd"
oom_score = 0
[grpc]
  address = "/run/containerd/containerd.sock"
[plugins.'io.containerd.cri.v1.images']
  snapshotter = "overlayfs"
  [plugins.'io.containerd.cri.v1.images'.pinned_images]
    sandbox = "{pause}"
[plugins.'io.containerd.cri.v1.runtime']
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins.'io.containerd.cri.v1.runtime'.containerd]
    default_runtime_name = "runc"
    [plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      runtime_path = "{shims}/containerd-shim-runc-v2"
      [plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc.options]
        BinaryName = "{runc}"
        SystemdCgroup = false
  [plugins.'io.containerd.cri.v1.runtime'.cni]
    bin_dirs = ["/usr/lib/cni"]
    conf_dir = "{home}/cni"
"#,
        home = home.display(),
        pause = crate::images::PAUSE,
        shims = shims.display(),
    )
}

fn kubelet(layout: &RigLayout, setup: &Setup, node: RigNode) -> Result<String> {
    // The nodes split 90% of the machine's memory equally. Each kubelet sees all of the memory, so everything
    // beyond the node's share is declared as `systemReserved`.
    let total = rustix::system::sysinfo().totalram as u64;
    let reserved = total - total / 10 * 9 / u64::from(setup.nodes);
    ensure!(reserved < total, "this machine is too small");
    Ok(json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "cgroupDriver": "cgroupfs", "cgroupRoot": format!("/{}", node.cgroup()), "cgroupsPerQOS": true,
        "enforceNodeAllocatable": [], "failSwapOn": false, "failCgroupV1": false, "protectKernelDefaults": false,
        "localStorageCapacityIsolation": false, "oomScoreAdj": 0, "maxPods": 60,
        "systemReserved": {"memory": reserved.to_string()},
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "clusterDNS": [setup.stack.first().dns_service], "clusterDomain": setup.domain, "resolvConf": "/dev/null",
        "authentication": {"anonymous": {"enabled": false}, "webhook": {"enabled": true},
                           "x509": {"clientCAFile": layout.pki("ca.crt")}},
        "authorization": {"mode": "Webhook"},
        "tlsCertFile": layout.pki(&format!("{}.crt", node.name())),
        "tlsPrivateKeyFile": layout.pki(&format!("{}.key", node.name())),
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "100Mi", "nodefs.available": "1%", "imagefs.available": "1%"},
        "nodeStatusUpdateFrequency": "5s", "featureGates": {"ImageVolume": true},
    })
    .to_string())
}

fn proxy(layout: &RigLayout, setup: &Setup, node: RigNode) -> String {
    json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", "mode": "iptables",
        "clusterCIDR": setup.stack.join(|family| family.pods.to_owned()), "bindAddress": setup.stack.first().node(node.0),
        "hostnameOverride": node.name(), "oomScoreAdj": 0,
        "clientConnection": {"kubeconfig": layout.inner_kubeconfig("proxy")},
        // Zero tells kube-proxy not to set the conntrack limits, which it cannot do in a network namespace.
        "conntrack": {"maxPerCore": 0, "min": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
    })
    .to_string()
}

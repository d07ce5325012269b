//! PID 1 of a node of the rig. It mounts the node's file systems, starts containerd, kube-proxy and the
//! kubelet, restarts them when they exit, and reaps orphans.
//!
//! When this process is killed, the kernel kills every other process of the node.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::process::WaitOptions;

use super::layout::{RigLayout, RigNode, VOLUMES_IN_NODE, host_cgroup};
use super::stand_in::StandIn;
use super::{cgroup, process};
use crate::command::{self, wait_until};

const SOCKET: &str = "/run/containerd/containerd.sock";
/// How long containerd may take to listen. After the node was killed, containerd has to clean up first.
const CONTAINERD_TIMEOUT: Duration = Duration::from_secs(60);
const RESTART_DELAY: Duration = Duration::from_secs(1);

pub(crate) fn run(layout: &RigLayout, node: RigNode) -> Result<std::convert::Infallible> {
    ensure!(std::process::id() == 1, "only the first process of a node boots it");
    // `join` writes the PID to `cgroup.procs`, where 0 means the calling process, in any PID namespace.
    cgroup::join(&host_cgroup(), 0)?;
    let setup = layout.setup()?.context("the rig has no setup")?;
    let (kube, containerd) = (&setup.programs.kube, &setup.programs.for_nodes()?.containerd);
    mount_file_systems(layout, node)?;
    if setup.stand_in == Some(StandIn::Talos) {
        rustix::mount::mount_remount("/var/lib/kubelet", MountFlags::BIND | MountFlags::NOEXEC, "")
            .context("forbidding programs in the kubelet's directory")?;
    }
    mount_disks()?;
    rustix::system::sethostname(node.name().as_bytes()).context("naming the node")?;

    let home = layout.node(node);
    let name = node.name();
    let kubeconfig = layout.inner_kubeconfig(&name);
    let component = |program: &Path, arguments: &[String], log: &str| Component {
        program: program.to_owned(),
        arguments: arguments.to_vec(),
        log: layout.log(&format!("{log}-{name}")),
        path: format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", containerd.display()),
    };
    let file = |name: &str| home.join(name).display().to_string();
    let kubelet = [
        "kubelet".into(),
        format!("--config={}", file("kubelet.json")),
        format!("--kubeconfig={}", kubeconfig.display()),
        format!("--hostname-override={name}"),
        format!("--node-ip={}", setup.stack.join(|family| family.node(node.0))),
    ];
    let components = [
        component(
            &containerd.join("containerd"),
            &["--config".into(), file("containerd.toml")],
            "containerd",
        ),
        component(kube, &["kube-proxy".into(), format!("--config={}", file("proxy.json"))], "kube-proxy"),
        component(kube, &kubelet, "kubelet"),
    ];
    let mut running = BTreeMap::new();
    for (index, component) in components.iter().enumerate() {
        running.insert(component.start()?, component);
        if index == 0 {
            wait_until(CONTAINERD_TIMEOUT, Duration::from_millis(50), "containerd does not listen", || {
                Ok(UnixStream::connect(SOCKET).is_ok())
            })?;
        }
    }
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((pid, _))) => {
                if let Some(component) = running.remove(&pid.as_raw_nonzero().get()) {
                    thread::sleep(RESTART_DELAY);
                    running.insert(component.start()?, component);
                }
            }
            Ok(None) | Err(_) => thread::sleep(RESTART_DELAY),
        }
    }
}

struct Component {
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    path: String,
}

impl Component {
    /// Starts the program and returns its PID.
    fn start(&self) -> Result<i32> {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).env_clear().env("PATH", &self.path).env("HOME", "/root");
        process::spawn_with_log(&mut command, &self.log)
    }
}

/// Gives the node its own /run, /var/log and /var/lib/kubelet. The directories that must survive a reboot are
/// bind mounts from the node's home directory.
fn mount_file_systems(layout: &RigLayout, node: RigNode) -> Result<()> {
    let home = layout.node(node);
    let all = MountPropagationFlags::REC;
    rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | all)
        .context("leaving the machine's mounts")?;
    for directory in ["/run", "/var/log"] {
        rustix::mount::mount("tmpfs", directory, "tmpfs", MountFlags::empty(), Some(c"mode=0755"))
            .with_context(|| format!("mounting {directory}"))?;
    }
    for (kept, seen) in [
        ("kubelet", "/var/lib/kubelet"),
        ("volumes", VOLUMES_IN_NODE),
        ("log/pods", "/var/log/pods"),
        ("log/containers", "/var/log/containers"),
    ] {
        fs_err::create_dir_all(seen)?;
        rustix::mount::mount_bind(home.join(kept), seen).with_context(|| format!("mounting {seen}"))?;
    }
    for directory in ["/run/containerd", "/run/netns", "/run/lock"] {
        fs_err::create_dir_all(directory)?;
    }
    // Make the mounts shared, because containers must see what the kubelet mounts. No mount propagates to the
    // host, because `PRIVATE` above has disconnected this namespace from the host's mounts.
    rustix::mount::mount_change("/", MountPropagationFlags::SHARED | all).context("sharing the node's mounts")
}

/// Mounts the volumes of the storage class `sized` again, which the provisioner has made.
fn mount_disks() -> Result<()> {
    for entry in fs_err::read_dir(VOLUMES_IN_NODE)? {
        let image = entry?.path();
        if image.extension().is_some_and(|extension| extension == "xfs") {
            command::output(
                command::command("mount", ["-o", "loop"]).arg(&image).arg(image.with_extension("")),
            )?;
        }
    }
    Ok(())
}

//! The names and paths of the rig, and the stored description of a started rig.

use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::addresses::{Stack, V4};
use super::stand_in::StandIn;
use crate::cache::Cache;
use crate::files::write;
use crate::golang::RigPrograms;

/// The address at which the rig's own programs reach the API server.
pub(crate) const CONTROL_ADDRESS: &str = V4.control;
pub(crate) const API_PORT: u16 = 6443;
/// The host reaches the API server through a relay on 127.0.0.1. The default rig's relay listens on this port
/// if it is free.
pub(crate) const RELAY_PORT: u16 = 16443;
/// The directory that holds the persistent volumes, as seen from inside a node. Each node has its own /run.
pub(crate) const VOLUMES_IN_NODE: &str = "/run/volumes";
/// Limited by the IP ranges in [`super::addresses`] and by the size of the machine.
pub(crate) const MAX_NODES: u8 = 20;

pub(crate) const DEFAULT_RIG: &str = "rig";
/// The name of the rig without nodes, on which the operator's tests run.
pub(crate) const CONTROL_PLANE_RIG: &str = "control";

/// The prefix of the control groups of every rig.
pub(crate) const EVERY_RIG: &str = "matriarch-";

/// Returns `$MATRIARCH_RIG`, or [`DEFAULT_RIG`]. Rigs with different names are independent.
pub(crate) fn instance() -> &'static str {
    static NAME: OnceLock<String> = OnceLock::new();
    NAME.get_or_init(|| validated_name(std::env::var("MATRIARCH_RIG").ok().as_deref()).unwrap_or_default())
}

/// Fails if `$MATRIARCH_RIG` is invalid. An invalid name could match the resources of another rig.
pub(crate) fn check_instance() -> Result<()> {
    validated_name(std::env::var("MATRIARCH_RIG").ok().as_deref()).map(drop)
}

fn validated_name(wanted: Option<&str>) -> Result<String> {
    let name = wanted.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_RIG);
    // Hyphens are forbidden, so that the prefix `<name>-` never matches the resources of another rig.
    let plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    ensure!(plain && name.len() <= 12, "MATRIARCH_RIG is at most 12 small letters and digits, not {name:?}");
    Ok(name.to_owned())
}

pub(crate) fn netns_prefix() -> String {
    format!("{}-", instance())
}

/// Network namespace of the control plane; it holds the bridge that joins the nodes.
pub(crate) fn control_netns() -> String {
    format!("{}-ctl", instance())
}

pub(crate) fn cgroup_prefix() -> String {
    format!("{EVERY_RIG}{}-", instance())
}

/// The control group of all processes of the rig that are not in a pod.
pub(crate) fn host_cgroup() -> String {
    cgroup_prefix() + "host"
}

/// A node by its number, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RigNode(pub(crate) u8);

impl RigNode {
    /// Name of the Node object, and its host name.
    pub(crate) fn name(self) -> String {
        format!("node{}", self.0)
    }
    pub(crate) fn netns(self) -> String {
        format!("{}-n{}", instance(), self.0)
    }
    /// A veth pair (the "cable") links the node to the bridge. Returns the name of the bridge's end.
    pub(crate) fn cable(self) -> String {
        format!("v{}a", self.0)
    }
    /// The control group that holds the node's pods.
    pub(crate) fn cgroup(self) -> String {
        cgroup_prefix() + &self.name()
    }
}

impl std::str::FromStr for RigNode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("node").unwrap_or(text).parse() {
            Ok(number) if (1..=MAX_NODES).contains(&number) => Ok(Self(number)),
            _ => Err(format!("a node is a number from 1 or a name like node1, not {text}")),
        }
    }
}

/// How a rig was started, and whether the start was completed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) nodes: u8,
    /// Version of Kubernetes, without a leading v.
    pub(crate) kubernetes: String,
    pub(crate) stack: Stack,
    /// The DNS domain of Services.
    pub(crate) domain: String,
    pub(crate) stand_in: Option<StandIn>,
    /// Whether etcd calls fsync.
    pub(crate) fsync: bool,
    /// The port on 127.0.0.1 that the relay forwards to the API server.
    pub(crate) relay_port: u16,
    /// The programs that the rig was started with. A later build does not change a running rig.
    pub(crate) programs: RigPrograms,
    /// A containerd root directory that holds all base images. Each new node gets a copy of it.
    pub(crate) images: PathBuf,
    /// Whether `rig up` has ever finished. If not, the next `rig up` removes the remains and starts anew.
    pub(crate) complete: bool,
}

impl Setup {
    pub(crate) fn nodes(&self) -> impl Iterator<Item = RigNode> + use<> {
        (1..=self.nodes).map(RigNode)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct RigLayout {
    cache: Cache,
}

impl RigLayout {
    pub(crate) fn new(cache: Cache) -> Self {
        Self { cache }
    }
    pub(crate) fn cache(&self) -> &Cache {
        &self.cache
    }
    /// The directory with all files of this rig.
    pub(crate) fn home(&self) -> PathBuf {
        self.cache.path(instance())
    }
    /// The directory that `rig down` removes.
    pub(crate) fn state(&self) -> PathBuf {
        self.home().join("state")
    }
    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.state().join(relative)
    }
    /// The directory with the node's files. It is kept when the node is killed.
    pub(crate) fn node(&self, node: RigNode) -> PathBuf {
        self.path(&node.name())
    }
    pub(crate) fn log(&self, component: &str) -> PathBuf {
        self.path(&format!("log/{component}.log"))
    }
    /// A certificate, key or kubeconfig.
    pub(crate) fn pki(&self, file: &str) -> PathBuf {
        self.path(&format!("pki/{file}"))
    }
    /// The administrator's kubeconfig for use on the host. It points to the relay. Its path never changes.
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.home().join("kubeconfig")
    }
    /// Kubeconfig of one identity for use inside the rig's networks.
    pub(crate) fn inner_kubeconfig(&self, identity: &str) -> PathBuf {
        self.pki(&format!("{identity}.kubeconfig"))
    }
    /// The file that a command locks while it starts or stops the rig.
    pub(crate) fn lock(&self) -> PathBuf {
        self.home().join("lock")
    }

    /// `None` if the rig was never started, or if its setup file cannot be parsed.
    pub(crate) fn setup(&self) -> Result<Option<Setup>> {
        match fs_err::read(self.path("rig.json")) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn running(&self) -> Result<Setup> {
        self.setup()?
            .filter(|setup| setup.complete)
            .context("the rig is not up: start it with `cargo xtask rig up`")
    }

    pub(crate) fn write_setup(&self, setup: &Setup) -> Result<()> {
        let json = serde_json::to_vec_pretty(setup).context("writing the setup of the rig")?;
        write(self.path("rig.json"), json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_rig_names_are_refused() {
        assert_eq!(validated_name(None).unwrap(), DEFAULT_RIG);
        assert_eq!(validated_name(Some("")).unwrap(), DEFAULT_RIG);
        assert_eq!(validated_name(Some(CONTROL_PLANE_RIG)).unwrap(), CONTROL_PLANE_RIG);
        assert!(validated_name(Some("my-rig")).is_err());
        assert!(validated_name(Some("averylongname")).is_err());
    }

    #[test]
    fn nodes_are_named_by_number_or_name() {
        assert_eq!("2".parse(), Ok(RigNode(2)));
        assert_eq!("node3".parse(), Ok(RigNode(3)));
        assert!("0".parse::<RigNode>().is_err());
        assert!("two".parse::<RigNode>().is_err());
    }
}

//! Checks that this machine can run the rig, before anything slow begins, and installs what it lacks.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::cache::Cache;
use crate::images::Architecture;
use crate::{checkout, command, golang, packages, rig};

/// What the first demonstration writes, with a reserve.
const FIRST_RUN_GIB: u64 = 10;
const LATER_RUN_GIB: u64 = 3;

/// The rig's needs of the kernel's network, each with a command that fails without it.
const NETWORK_FEATURES: [(&str, &[&str]); 4] = [
    ("veth devices", &["ip", "link", "add", "type", "veth"]),
    ("bridges", &["ip", "link", "add", "type", "bridge"]),
    ("nftables", &["nft", "add", "table", "inet", "probe"]),
    ("NAT", &["iptables", "--table", "nat", "--append", "POSTROUTING", "--jump", "MASQUERADE"]),
];

/// Prepares for servers in namespaces, and for a rig without nodes.
pub(crate) fn prepare() -> Result<()> {
    eprintln!("… check this machine");
    let cache = Cache::open()?;
    let facts = MachineFacts::read(&cache)?;
    let obstacles = facts.obstacles();
    ensure!(obstacles.is_empty(), "this machine cannot run the rig:\n- {}", obstacles.join("\n- "));
    if facts.distribution == Distribution::DerivedFromDebian {
        eprintln!(
            "warning: only Debian 12 is tested, and this system is derived from Debian. The images are built \
             from Debian's archive; if that fails, use a virtual machine with Debian."
        );
    }
    packages::ensure_installed()?;
    golang::compiler(&cache).map(drop)
}

pub(crate) fn prepare_for_nodes() -> Result<()> {
    prepare()?;
    for (feature, probe) in NETWORK_FEATURES {
        command::output(command::command("unshare", ["--net", "--"]).args(probe)).with_context(|| {
            format!("the rig needs {feature}; use a virtual machine with Debian's kernel")
        })?;
    }
    rig::load_bridge_filter()?;
    packages::runc()?;
    Architecture::HOST.install_rust_target()
}

/// Some tests on real servers mount small volumes as the user `postgres`, in a user namespace.
pub(crate) fn ensure_users_may_mount() -> Result<()> {
    let user = crate::servers::POSTGRES_UID;
    let mut probe = command::command("setpriv", [format!("--reuid={user}"), format!("--regid={user}")]);
    probe.args(["--clear-groups", "unshare", "--user", "--map-root-user", "--mount"]);
    command::output(probe.args(["mount", "--types=tmpfs", "tmpfs", "/tmp"])).map(drop).context(
        "the tests mount volumes in user namespaces, which this machine denies to ordinary users; on Ubuntu, allow \
         it with `sysctl -w kernel.apparmor_restrict_unprivileged_userns=0`, and elsewhere check \
         kernel.unprivileged_userns_clone and user.max_user_namespaces",
    )
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distribution {
    Debian,
    /// Such as Ubuntu, which GitHub's runners have.
    DerivedFromDebian,
    Other,
}

impl Distribution {
    fn from_os_release(text: &str) -> Self {
        let names = |key: &str, wanted: &[&str]| {
            let values = text.lines().filter_map(|line| line.strip_prefix(key));
            values.flat_map(|value| value.split(['"', '\'', ' '])).any(|name| wanted.contains(&name))
        };
        if names("ID=", &["debian"]) {
            Self::Debian
        } else if names("ID_LIKE=", &["debian", "ubuntu"]) {
            Self::DerivedFromDebian
        } else {
            Self::Other
        }
    }
}

#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
struct MachineFacts {
    is_root: bool,
    distribution: Distribution,
    has_namespaces: bool,
    has_overlay: bool,
    has_cgroups: bool,
    needed_gib: u64,
    /// By directory.
    free_gib: Vec<(String, u64)>,
}

impl MachineFacts {
    fn read(cache: &Cache) -> Result<Self> {
        let works =
            |program, arguments: &[&str]| command::output(&mut command::command(program, arguments)).is_ok();
        let mut free_gib = Vec::new();
        for directory in [cache.root(), &checkout::target_directory()?] {
            let space = rustix::fs::statvfs(directory).context("measuring the free space")?;
            free_gib.push((directory.display().to_string(), (space.f_bavail * space.f_frsize) >> 30));
        }
        let mounts = fs_err::read_to_string("/proc/mounts")?;
        Ok(Self {
            is_root: rustix::process::geteuid().is_root(),
            distribution: Distribution::from_os_release(
                &fs::read_to_string("/etc/os-release").unwrap_or_default(),
            ),
            has_namespaces: works("unshare", &["--net", "--mount", "--pid", "--fork", "true"]),
            has_overlay: fs::read_to_string("/proc/filesystems").is_ok_and(|known| known.contains("overlay"))
                || works("modprobe", &["overlay"]),
            has_cgroups: mounts.contains(" cgroup rw") || mounts.contains(" cgroup2 rw"),
            needed_gib: if cache.path("template").exists() { LATER_RUN_GIB } else { FIRST_RUN_GIB },
            free_gib,
        })
    }

    fn obstacles(&self) -> Vec<String> {
        // Only root can tell what the kernel allows.
        let is_unknown = !self.is_root;
        let needs = [
            (
                self.is_root,
                "it makes namespaces and mounts, and installs packages: run it as root, in a virtual machine. \
                 Root finds your Rust with `sudo --preserve-env env \"PATH=$PATH\" cargo xtask …`",
            ),
            (
                self.distribution != Distribution::Other,
                "it installs Debian's packages: use a virtual machine with Debian",
            ),
            (
                self.has_namespaces || is_unknown,
                "root may not make namespaces: use a virtual machine, not a container",
            ),
            (self.has_overlay || is_unknown, "the kernel lacks overlayfs: use Debian's kernel"),
            (
                self.has_cgroups,
                "control groups are missing or read-only: use a virtual machine, not a container",
            ),
        ];
        let unmet = needs.into_iter().filter(|(is_met, _)| !is_met).map(|(_, text)| text.to_owned());
        let full = self.free_gib.iter().filter(|(_, free)| *free < self.needed_gib).map(|(directory, free)| {
            format!(
                "{directory} has {free} GiB free, and needs {}: make room, or set MATRIARCH_CACHE and CARGO_TARGET_DIR",
                self.needed_gib
            )
        });
        unmet.chain(full).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ubuntu_is_not_taken_for_debian() {
        let of = Distribution::from_os_release;
        assert_eq!(of("VERSION_ID=\"12\"\nID=debian\n"), Distribution::Debian);
        assert_eq!(of("ID=ubuntu\nID_LIKE=debian\n"), Distribution::DerivedFromDebian);
        assert_eq!(of("ID=pop\nID_LIKE=\"ubuntu debian\"\n"), Distribution::DerivedFromDebian);
        assert_eq!(of("ID=\"rocky\"\nID_LIKE=\"rhel fedora\"\n"), Distribution::Other);
    }

    #[test]
    fn all_known_obstacles_are_named_at_once() {
        let facts = MachineFacts {
            is_root: false,
            distribution: Distribution::Debian,
            has_namespaces: false,
            has_overlay: true,
            has_cgroups: true,
            needed_gib: 10,
            free_gib: vec![("/small".into(), 9), ("/large".into(), 10)],
        };
        let [root, disk] = &facts.obstacles()[..] else { panic!("{:?}", facts.obstacles()) };
        assert!(root.contains("as root") && disk.starts_with("/small has 9 GiB"), "{root}, {disk}");
        let container = MachineFacts { is_root: true, needed_gib: 3, ..facts }.obstacles();
        assert!(container.len() == 1 && container[0].contains("not a container"), "{container:?}");
    }
}

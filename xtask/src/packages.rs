//! Installs missing Debian packages that the rig and the images need. Installed packages are not upgraded.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command;

const NEEDED: [&str; 14] = [
    "ca-certificates",
    "conntrack",
    "containernetworking-plugins",
    "coreutils",
    "debian-archive-keyring",
    "gcc",
    "iproute2",
    "iptables",
    "libc6-dev",
    "mmdebstrap",
    "musl-tools",
    "nftables",
    "runc",
    "util-linux",
];

pub(crate) fn ensure_installed() -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "the rig needs root: it makes namespaces, mounts and cgroups"
    );
    install(&NEEDED)
}

pub(crate) fn install(packages: &[&str]) -> Result<()> {
    let missing: Vec<&str> = packages.iter().copied().filter(|package| !installed(package)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let list = missing.join(", ");
    command::run("refresh the list of Debian packages", command::command("apt-get", ["update", "-q"]))?;
    let mut install = command::command("apt-get", ["install", "-y", "-q", "--no-install-recommends"]);
    install.args(&missing).env("DEBIAN_FRONTEND", "noninteractive");
    command::run(&format!("install {list}"), install).context("installing Debian packages")
}

fn installed(package: &str) -> bool {
    let mut query = Command::new("dpkg-query");
    query.args(["--show", "--showformat=${db:Status-Status}", package]);
    command::output(&mut query).is_ok_and(|status| status == "installed")
}

/// Installs `package` unless `program` is already in `PATH`, whether from apt or from elsewhere.
pub(crate) fn provide(program: &str, package: &str) -> Result<()> {
    if !command::is_installed(program) {
        install(&[package])?;
    }
    Ok(())
}

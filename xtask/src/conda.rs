//! Installs programs from conda-forge if `micromamba` is available. Compiling them instead takes minutes.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cache::{Cache, Key};
use crate::command;

pub(crate) const NEWEST_KUBERNETES: &str = "1.34.3";
const PACKAGED: [&str; 2] = ["1.33.4", NEWEST_KUBERNETES];
pub(crate) const HELM: &str = "kubernetes-helm=4.2.0";

/// This script imitates `kube`, the single binary into which `crate::golang` compiles all Kubernetes
/// programs. Called through a symlink, the script runs the program with the link's name. Called as `kube`, it
/// takes the program's name from the first argument.
const KUBE: &str = r#"#!/bin/sh
name=${0##*/}
if [ "$name" = kube ]; then name=$1; shift; fi
exec "$(dirname "$(readlink -f "$0")")/bin/$name" "$@"
"#;

pub(crate) fn is_available() -> bool {
    command::is_installed("micromamba")
}

pub(crate) fn has_kubernetes(version: &str) -> bool {
    PACKAGED.contains(&version) && is_available()
}

/// Installs `version` and returns the path of its `kube` script.
pub(crate) fn kubernetes(cache: &Cache, version: &str) -> Result<PathBuf> {
    let key = Key::new("conda 2").with(version).with(KUBE);
    let installed = cache.ensure("bin", "kube", &key, "", |directory| {
        install(
            directory,
            &[&format!("kubernetes-server={version}"), &format!("kubernetes-client={version}")],
        )?;
        fs_err::write(directory.join("kube"), KUBE)?;
        Ok(fs_err::set_permissions(directory.join("kube"), Permissions::from_mode(0o755))?)
    })?;
    Ok(installed.join("kube"))
}

/// Installs `packages` into the cache, and returns the directory of their programs.
pub(crate) fn ensure(cache: &Cache, name: &str, packages: &[&str]) -> Result<PathBuf> {
    let key = Key::new("conda 2").with(packages.join(" "));
    Ok(cache.ensure("tools", name, &key, "", |directory| install(directory, packages))?.join("bin"))
}

pub(crate) fn install(directory: &Path, packages: &[&str]) -> Result<()> {
    let mut create = command::command("micromamba", ["create", "--yes", "--override-channels"]);
    create.args(["--channel=conda-forge", "--prefix"]);
    create.arg(directory).args(packages);
    command::run(&format!("install {} with micromamba", packages.join(", ")), create)
}

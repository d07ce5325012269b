//! Installs older versions of Kubernetes from conda-forge if `micromamba` is available. Compiling them
//! instead takes ten minutes per version.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::cache::{Cache, Key};
use crate::command;

const PACKAGED: [&str; 2] = ["1.33.4", "1.34.3"];

/// This script imitates `kube`, the single binary into which `crate::golang` compiles all Kubernetes
/// programs. Called through a symlink, the script runs the program with the link's name. Called as `kube`, it
/// takes the program's name from the first argument.
const KUBE: &str = r#"#!/bin/sh
name=${0##*/}
if [ "$name" = kube ]; then name=$1; shift; fi
exec "$(dirname "$(readlink -f "$0")")/bin/$name" "$@"
"#;

pub(crate) fn has_kubernetes(version: &str) -> bool {
    PACKAGED.contains(&version) && command::is_installed("micromamba")
}

/// Installs `version` and returns the path of its `kube` script. conda-forge lacks the rig's volume
/// provisioner, so that program comes from `compiled`, the `kube` binary of any other version.
pub(crate) fn kubernetes(cache: &Cache, version: &str, compiled: &Path) -> Result<PathBuf> {
    let key = Key::new("conda 1").with(version).with(KUBE).with(compiled.as_os_str().as_encoded_bytes());
    let installed = cache.ensure("bin", "kube", &key, "", |directory| {
        install(directory, &["server", "client"].map(|part| format!("kubernetes-{part}={version}")))?;
        symlink(compiled, directory.join("bin/rig-provisioner")).context("linking the provisioner")?;
        fs::write(directory.join("kube"), KUBE).context("writing kube")?;
        fs::set_permissions(directory.join("kube"), Permissions::from_mode(0o755))
            .context("making kube executable")
    })?;
    Ok(installed.join("kube"))
}

pub(crate) fn install(directory: &Path, packages: &[String]) -> Result<()> {
    let mut create = command::command("micromamba", ["create", "--yes", "--channel=conda-forge", "--prefix"]);
    create.arg(directory).args(packages);
    command::run(&format!("install {} with micromamba", packages.join(", ")), create)
}

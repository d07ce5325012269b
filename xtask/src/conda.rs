//! Installs older versions of Kubernetes from conda-forge if `micromamba` is available, which saves ten
//! minutes of compiling per version.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::cache::{Cache, Key};
use crate::command;

const PACKAGED: [&str; 2] = ["1.33.4", "1.34.3"];

/// A script that stands in for `kube`, the binary that contains all Kubernetes programs (see the module
/// `golang`). Called through a symlink, it runs the program named like the link. Called as `kube`, it runs
/// the program that its first argument names.
const KUBE: &str = r#"#!/bin/sh
name=${0##*/}
if [ "$name" = kube ]; then name=$1; shift; fi
exec "$(dirname "$(readlink -f "$0")")/bin/$name" "$@"
"#;

pub(crate) fn has_kubernetes(version: &str) -> bool {
    PACKAGED.contains(&version) && command::is_installed("micromamba")
}

/// Installs this version and returns the path of its `kube` script. `compiled` is the compiled `kube` of any
/// other version. It supplies the rig's volume provisioner, which conda-forge lacks.
pub(crate) fn kubernetes(cache: &Cache, version: &str, compiled: &Path) -> Result<PathBuf> {
    let key = Key::new("conda 1").with(version).with(KUBE).with(compiled.as_os_str().as_encoded_bytes());
    let installed = cache.ensure("bin", "kube", &key, "", |directory| {
        let mut create =
            command::command("micromamba", ["create", "--yes", "--channel=conda-forge", "--prefix"]);
        create.arg(directory).args(["server", "client"].map(|part| format!("kubernetes-{part}={version}")));
        command::run(&format!("install Kubernetes {version}"), create)?;
        symlink(compiled, directory.join("bin/rig-provisioner")).context("linking the provisioner")?;
        fs::write(directory.join("kube"), KUBE).context("writing kube")?;
        fs::set_permissions(directory.join("kube"), Permissions::from_mode(0o755))
            .context("making kube executable")
    })?;
    Ok(installed.join("kube"))
}

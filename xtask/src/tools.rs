//! Installs tools that conda-forge and Cargo both know under the name of their program.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cache::{Cache, Key};
use crate::{checkout, command, conda};

/// Returns the path of the program in the cache.
pub(crate) fn ensure(name: &str, version: &str) -> Result<PathBuf> {
    let key = Key::new(&format!("{name} 1")).with(version);
    let installed = Cache::open()?.ensure("tools", name, &key, "", |path| install(name, version, path))?;
    Ok(installed.join("bin").join(name))
}

/// Prefers conda-forge, which takes seconds. A build from source takes minutes.
fn install(name: &str, version: &str, directory: &Path) -> Result<()> {
    if conda::is_available() {
        return conda::install(directory, &[&format!("{name}={version}")]);
    }
    let mut install = checkout::cargo(["install", "--locked", name, "--version", version, "--root"]);
    install.arg(directory);
    command::run(&format!("build {name}"), install)
}

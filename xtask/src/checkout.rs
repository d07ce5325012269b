//! Locates the checkout that xtask works on, and builds commands that run cargo or xtask in it.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

/// Returns the root of the checkout. Prefers `CARGO_MANIFEST_DIR` at run time to its value at compile time,
/// because two checkouts that share a target directory also share one xtask binary.
pub(crate) fn root() -> PathBuf {
    let now = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let package = now.filter(|it| it.ends_with("xtask")).unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    package.join("..")
}

/// Returns the path of this program. If a build has replaced the file, the kernel appends " (deleted)" to the
/// path. This function then returns the path of the new file.
pub(crate) fn own_program() -> Result<PathBuf> {
    let named = std::env::current_exe().context("finding this program")?;
    let newer = named.to_str().and_then(|name| name.strip_suffix(" (deleted)")).map(PathBuf::from);
    Ok(newer.filter(|newer| newer.exists()).unwrap_or(named))
}

/// A command that runs another subcommand of this program.
pub(crate) fn xtask<const N: usize>(arguments: [&str; N]) -> Result<Command> {
    let named = own_program()?;
    // If a build has removed the file, use the running executable, so that clean-up commands still work.
    let program = if named.exists() { named } else { PathBuf::from("/proc/self/exe") };
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root());
    Ok(command)
}

/// Returns a command for the cargo that started this program, or else for the cargo in `PATH`.
///
/// The variables that describe the xtask package are removed, because the build script of `ring` reruns when
/// they change. Otherwise, switching between checkouts would recompile every crate that uses TLS.
pub(crate) fn cargo<const N: usize>(arguments: [&str; N]) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(arguments).current_dir(root());
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_MANIFEST_") || name.starts_with("CARGO_PKG_"))
        {
            cargo.env_remove(name);
        }
    }
    cargo
}

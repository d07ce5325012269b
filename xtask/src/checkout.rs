//! The checkout that this program works on: its root directory, its cargo, and this very program.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

/// The root of the checkout, from cargo's environment at run time, or else at compile time. The compiled path may be
/// wrong: two checkouts may share a target directory, and cargo does not rebuild when only the path differs.
pub(crate) fn root() -> PathBuf {
    let now = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let package = now.filter(|it| it.ends_with("xtask")).unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    package.join("..")
}

/// The path of this program, to start it again later. A build may replace the file meanwhile; then the kernel marks the
/// name as deleted, and the new file serves as well.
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

/// A command for the cargo that runs this program, or the one in `PATH`.
///
/// The variables with the path of this package are removed: the build script of `ring` runs again when they change, and
/// then everything that uses TLS would be compiled again at the first build of every other checkout.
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

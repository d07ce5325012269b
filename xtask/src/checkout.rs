//! Locates the checkout that xtask works on, and builds commands that run cargo, git or xtask in it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::command;

/// Returns the root of the checkout. Two checkouts that share a target directory also share one xtask binary.
/// So the compile-time value of `CARGO_MANIFEST_DIR` may name the wrong checkout, and is only a fallback.
pub(crate) fn root() -> PathBuf {
    let now = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let package = now.filter(|it| it.ends_with("xtask")).unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    package.join("..")
}

/// Returns the path of the xtask binary. If a build has replaced the binary, the kernel appends " (deleted)"
/// to the path. Without that suffix, the path names the new binary.
pub(crate) fn own_program() -> Result<PathBuf> {
    let named = std::env::current_exe().context("finding this program")?;
    let newer = named.to_str().and_then(|name| name.strip_suffix(" (deleted)")).map(PathBuf::from);
    Ok(newer.filter(|newer| newer.exists()).unwrap_or(named))
}

pub(crate) fn xtask<const N: usize>(arguments: [&str; N]) -> Result<Command> {
    let named = own_program()?;
    // A build may have deleted the binary. `/proc/self/exe` still works then, so clean-up commands can run.
    let program = if named.exists() { named } else { PathBuf::from("/proc/self/exe") };
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root());
    Ok(command)
}

/// Returns a cargo command. It uses the cargo that started xtask, or else the cargo in `PATH`.
///
/// The command does not inherit the environment variables that describe the xtask package. They differ
/// between checkouts, and a different value would make cargo rebuild `ring` and every crate that uses TLS.
pub(crate) fn cargo<const N: usize>(arguments: [&str; N]) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(arguments).current_dir(root());
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| {
            name == "OUT_DIR" || name.starts_with("CARGO_MANIFEST_") || name.starts_with("CARGO_PKG_")
        }) {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// Runs git in `tree`, and returns what it prints.
pub(crate) fn git(tree: &Path, arguments: &[&str]) -> Result<String> {
    command::output(command::command("git", arguments).current_dir(tree))
}

pub(crate) fn target_directory() -> Result<PathBuf> {
    let printed = command::output(&mut cargo(["metadata", "--format-version=1", "--no-deps", "--locked"]))?;
    let metadata: serde_json::Value =
        serde_json::from_str(&printed).context("reading what cargo metadata says")?;
    Ok(metadata["target_directory"].as_str().context("cargo metadata names no target directory")?.into())
}

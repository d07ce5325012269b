//! Python packages inside an image, unpacked by the Python of this machine.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::{command, packages};

/// The version of Python in the images' Debian suite. Wheels must match it.
pub(super) const PYTHON: &str = "3.13";

/// Puts the wheels of a list, which has a version and a hash for each, into a directory.
pub(super) fn install(label: &str, requirements: &Path, library: &Path) -> Result<()> {
    let pip = || command::command("python3", ["-m", "pip"]);
    if command::output(pip().arg("--version")).is_err() {
        packages::install(&["python3-pip"])?;
    }
    let mut install: Command = pip();
    install.args(["install", "--quiet", "--no-deps", "--require-hashes", "--only-binary=:all:"]);
    install.args(["--no-compile", "--implementation=cp", "--python-version", PYTHON]);
    for platform in ["manylinux2014_x86_64", "manylinux_2_28_x86_64"] {
        install.args(["--platform", platform]);
    }
    install.arg("--target").arg(library).arg("--requirement").arg(requirements);
    command::run(label, install)
}

//! Unpacks Python packages for an image, using the host's Python.

use std::path::Path;

use anyhow::Result;

use crate::{command, packages};

/// The Python version of the Debian release in the default PostgreSQL image. Wheels must be built for it.
pub(super) const PYTHON: &str = "3.13";

/// Installs the wheels listed in `requirements` into `library`. Each must be pinned by version and hash.
pub(crate) fn install(label: &str, requirements: &Path, library: &Path) -> Result<()> {
    let pip = || command::command("python3", ["-m", "pip"]);
    if command::output(pip().arg("--version")).is_err() {
        packages::install(&["python3-pip"])?;
    }
    let mut install = pip();
    install.args(["install", "--quiet", "--no-deps", "--require-hashes", "--only-binary=:all:"]);
    install.args(["--no-compile", "--implementation=cp", "--python-version", PYTHON]);
    // An old pip compares that requirement with the host's Python.
    install.arg("--ignore-requires-python");
    for platform in ["manylinux2014_x86_64", "manylinux_2_28_x86_64"] {
        install.args(["--platform", platform]);
    }
    install.arg("--target").arg(library).arg("--requirement").arg(requirements);
    command::run(label, install)
}

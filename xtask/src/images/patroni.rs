//! Builds the Patroni image for the comparison in `cargo xtask bench failover --peer patroni`. It is the
//! default PostgreSQL image plus Debian's Python and a virtual environment with Patroni.
//!
//! The manifests of the end-to-end tests supply Patroni's configuration. Every Python wheel must be pinned by
//! version and hash in `rig/images/patroni.txt`.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::Architecture;
use super::archive::{self, Config};
use super::debian;
use super::wheels::{self, PYTHON};
use crate::cache::{Cache, Key};

/// The tag must be the version that `patroni.txt` pins.
pub(crate) const REFERENCE: &str = "rig.test/patroni:4.1.5";
const HOME: &str = "/opt/patroni";
const REQUIREMENTS: &str = include_str!("../../rig/images/patroni.txt");

/// Returns the image archive. Builds it if it is not cached, which takes two minutes.
pub(crate) fn ensure(cache: &Cache) -> Result<PathBuf> {
    let postgres = debian::of_major(debian::DEFAULT_MAJOR)?;
    let mut arguments = postgres.arguments(&["python3"]);
    arguments.extend(finishing_hooks());
    let config = Config {
        entrypoint: vec![format!("{HOME}/bin/python3"), "-m".to_owned(), "patroni".to_owned()],
        // SIGINT is meant for PostgreSQL. Patroni handles SIGTERM, the default.
        stop_signal: None,
        ..postgres.config()
    };
    let key = Key::new("patroni 1")
        .with(arguments.join("\n"))
        .with(REFERENCE)
        .with(PYTHON)
        .with(REQUIREMENTS)
        .with(config.fingerprint());
    cache.ensure("images", "patroni", &key, ".tar", |path| {
        let scratch =
            tempfile::tempdir_in(cache.root()).context("making a directory for a root file system")?;
        let environment = scratch.path().join("patroni");
        install(&environment)?;
        // This hook copies the virtual environment into the image, so it must run before `finishing_hooks`.
        // The hook contains a temporary path and is therefore left out of the cache key.
        let hook = format!("--customize-hook=copy-in {} /opt", environment.display());
        let at = arguments.len() - finishing_hooks().len();
        arguments.insert(at, hook);
        let layer = scratch.path().join("root.tar");
        postgres.bootstrap(&arguments, &layer)?;
        archive::write(REFERENCE, Architecture::HOST, &config, &layer, path)
    })
}

/// Two hooks that run inside the image. The first compiles the bytecode, so that Patroni starts as fast as in
/// a normal installation. The second runs Patroni, so that incompatible packages make the build fail.
fn finishing_hooks() -> [String; 2] {
    [
        format!("--customize-hook=chroot \"$1\" {HOME}/bin/python3 -m compileall -q {HOME}/lib"),
        format!("--customize-hook=chroot \"$1\" {HOME}/bin/python3 -m patroni --version"),
    ]
}

/// Creates the image's virtual environment on the host. The host's pip suffices: it only unpacks wheels.
fn install(environment: &Path) -> Result<()> {
    let library = environment.join(format!("lib/python{PYTHON}/site-packages"));
    let programs = environment.join("bin");
    for directory in [&library, &programs] {
        fs_err::create_dir_all(directory)?;
    }
    symlink(format!("/usr/bin/python{PYTHON}"), programs.join("python3")).context("linking Python")?;
    let about = format!("home = /usr/bin\ninclude-system-site-packages = false\nversion = {PYTHON}\n");
    fs_err::write(environment.join("pyvenv.cfg"), about)?;
    let requirements = environment.join("requirements.txt");
    fs_err::write(&requirements, REQUIREMENTS)?;

    wheels::install("fetch Patroni", &requirements, &library)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_pinned_and_the_image_is_called_by_the_version() {
        let lines: Vec<&str> = REQUIREMENTS.lines().filter(|line| !line.starts_with('#')).collect();
        assert!(lines.len() > 5);
        for line in &lines {
            assert!(line.contains("==") && line.contains(" --hash=sha256:"), "{line}");
        }
        let version = REFERENCE.rsplit_once(':').unwrap().1;
        assert!(lines.iter().any(|line| line.starts_with(&format!("patroni=={version} "))));
    }
}

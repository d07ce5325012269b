//! Builds the product's image as users do: with the Dockerfile, and with xtask but without root.
//!
//! Both run in a local stand-in for the official Rust image, which has none of the rig's packages. It borrows
//! the host's tool chain and build directory through overlays, so that little is compiled twice.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cache::{Cache, Key};
use crate::images::{self, Architecture};
use crate::{checkout, command, packages};

const BASE: &str = "localhost/rust:local";

pub(super) fn dockerfile(cache: &Cache) -> Result<()> {
    let buildah = Buildah::with_base(cache)?;
    for architecture in Architecture::ALL {
        let (expected, _) = images::product(cache, architecture)?;
        let name = format!("localhost/matriarch:{}", architecture.name());
        let mut build = buildah.command(["build", "--pull-never", "--tag", &name]);
        build
            .arg(format!("--build-arg=TARGETARCH={}", architecture.name()))
            .arg(format!("--build-arg=RUST_IMAGE={BASE}"))
            .arg("--build-arg=DEBIAN_MIRROR=http://deb.debian.org/debian");
        build.args(borrowed()?).arg(checkout::root());
        command::run(&format!("build the Dockerfile for {}", architecture.name()), build)?;

        let found: Value = serde_json::from_str(&command::output(&mut buildah.command([
            "inspect",
            "--type=image",
            &name,
        ]))?)?;
        ensure!(found["OCIv1"]["architecture"] == architecture.name(), "the image is for another processor");
        let expected = buildah.container(&format!("docker-archive:{}", expected.display()))?;
        let container = buildah.container(&name)?;
        let (expected, files) = (buildah.files(&expected)?, buildah.files(&container)?);
        ensure!(files == expected, "the images differ in {:?}", files.symmetric_difference(&expected));
        if architecture == Architecture::HOST {
            command::output(&mut buildah.command(["run", &container, "--", "matriarch-operator", "--help"]))?;
        }
    }
    Ok(())
}

pub(super) fn without_root(cache: &Cache) -> Result<()> {
    let buildah = Buildah::with_base(cache)?;
    let container = buildah.container(BASE)?;
    let mut copy = buildah.command(["copy", "--ignorefile"]);
    copy.arg(checkout::root().join(".dockerignore")).arg("--contextdir").arg(checkout::root());
    command::output(copy.arg(&container).arg(checkout::root()).arg("/source"))?;
    // A laptop has lists of packages. The user cannot write to the borrowed directories, so a stand-in for
    // cargo skips compiling, and passes every other command on.
    let script = format!(
        r#"apt-get update -q && chmod a+x "$HOME" && chown -R 1000 /source && mkdir /bin/first \
        && printf '#!/bin/sh\n[ "$1" = build ] || exec /rust/bin/cargo "$@"\n' > /bin/first/cargo && chmod a+x /bin/first/cargo \
        && setpriv --reuid=1000 --regid=1000 --clear-groups \
           env CARGO=/bin/first/cargo PATH="/bin/first:$PATH" CARGO_MANIFEST_DIR=/source/xtask MATRIARCH_CACHE=/source/cache \
           /target/debug/xtask images --only matriarch:dev --architecture {} --out target/images \
        && test $(stat -c %u target/images/matriarch.tar) = 1000"#,
        Architecture::HOST.name()
    );
    images::product(cache, Architecture::HOST)?;
    let mut run = buildah.command(["run", "--workingdir=/source"]);
    run.args(borrowed()?).args([&container, "--", "sh", "-c", &script]);
    command::run("build the image as an ordinary user", run)
}

/// Returns the root file system of the stand-in as a tar file, without Rust.
pub(super) fn debian_with_compiler(cache: &Cache) -> Result<PathBuf> {
    cache.ensure("images", "rust-base", &Key::new("rust base 1"), ".tar", |path| {
        let mut build = command::command("mmdebstrap", ["--variant=apt", "--format=tar"]);
        build.args(["--include=gcc,libc6-dev,ca-certificates,perl,gpg", "bookworm"]).arg(path);
        command::run("build Debian with a C compiler", build)
    })
}

/// The options that lend the host's tool chain, crates, build directory and certificates to a container.
fn borrowed() -> Result<Vec<String>> {
    let sysroot = command::output(&mut command::command("rustc", ["--print", "sysroot"]))?;
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo"));
    let cargo = std::env::var_os("CARGO_HOME").map(PathBuf::from).or_else(home).context("HOME is not set")?;
    let program = checkout::own_program()?;
    let target = program.ancestors().nth(2).context("xtask is in no build directory")?;
    Ok(vec![
        format!("--volume={}:/rust:ro", std::fs::canonicalize(sysroot.trim())?.display()),
        "--volume=/etc/ssl/certs/ca-certificates.crt:/etc/ssl/certs/ca-certificates.crt:ro".to_owned(),
        format!("--volume={0}:{0}:O", cargo.join("registry").display()),
        format!("--volume={}:/target:O", target.display()),
        "--network=host".to_owned(),
    ])
}

/// buildah with a storage of its own.
struct Buildah {
    storage: tempfile::TempDir,
}

impl Buildah {
    fn with_base(cache: &Cache) -> Result<Self> {
        packages::runc()?;
        packages::provide("buildah", "buildah")?;
        let root = debian_with_compiler(cache)?;
        let buildah =
            Self { storage: tempfile::tempdir_in(cache.root()).context("making a storage for buildah")? };
        let container = buildah.container("scratch")?;
        command::output(buildah.command(["add", &container]).arg(root).arg("/"))?;
        let path = "--env=PATH=/rust/bin:/usr/sbin:/usr/bin:/sbin:/bin";
        let config =
            ["config", path, "--env=CARGO_TARGET_DIR=/target", "--env=CARGO_INCREMENTAL=0", &container];
        command::output(&mut buildah.command(config))?;
        command::output(&mut buildah.command(["commit", "--rm", &container, BASE]))?;
        Ok(buildah)
    }

    fn command<const N: usize>(&self, arguments: [&str; N]) -> Command {
        let mut buildah = command::command("buildah", ["--storage-driver=overlay"]);
        buildah
            .arg("--root")
            .arg(self.storage.path().join("root"))
            .arg("--runroot")
            .arg(self.storage.path().join("run"));
        buildah.args(arguments);
        buildah
    }

    fn container(&self, image: &str) -> Result<String> {
        Ok(command::output(&mut self.command(["from", "--quiet", image]))?.trim().to_owned())
    }

    /// The name, mode and owner of each file and directory.
    fn files(&self, container: &str) -> Result<BTreeSet<String>> {
        let root = command::output(&mut self.command(["mount", container]))?;
        let mut find = command::command("find", [".", "-mindepth", "1", "-printf", "%p %M %U\\n"]);
        Ok(command::output(find.current_dir(Path::new(root.trim())))?.lines().map(str::to_owned).collect())
    }
}

impl Drop for Buildah {
    fn drop(&mut self) {
        let _ = command::output(&mut self.command(["rm", "--all"]));
    }
}

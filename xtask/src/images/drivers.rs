//! Builds an image with one small test program per PostgreSQL client library (driver). The cluster's
//! connection Secret must work with each of these drivers.
//!
//! The programs are in `tests/drivers`, with a lock file for each language. They are type-checked and added
//! to the default PostgreSQL image, which already has psql. `cargo xtask test e2e drivers` runs them.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::Architecture;
use super::archive::{self, Config};
use super::debian;
use super::wheels::{self, PYTHON};
use crate::cache::{Cache, Key};
use crate::{checkout, command, golang, packages};

pub(crate) const REFERENCE: &str = "rig.test/drivers:dev";
const RUNTIMES: [&str; 6] =
    ["python3", "nodejs", "openjdk-25-jre-headless", "php-cli", "php-pgsql", "libdbd-pg-perl"];
/// Where the programs are in the image.
const HOME: &str = "/opt/drivers";

/// Returns the image archive. Builds it if it is not cached, which takes four minutes.
pub(crate) fn ensure(cache: &Cache) -> Result<PathBuf> {
    let postgres = debian::of_major(debian::DEFAULT_MAJOR)?;
    let mut arguments = postgres.arguments(&RUNTIMES);
    // The Java package links its man pages into this directory, and fails to install without the directory.
    arguments.push("--essential-hook=mkdir -p \"$1\"/usr/share/man/man1".to_owned());
    let config = Config { entrypoint: vec![format!("{HOME}/run.sh")], ..postgres.config() };
    let source = source()?;
    let key = Key::new("drivers 1")
        .with(arguments.join("\n"))
        .with(REFERENCE)
        .with(PYTHON)
        .with(&source)
        .with(config.fingerprint());
    cache.ensure("images", "drivers", &key, ".tar", |path| {
        let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for programs")?;
        let home = scratch.path().join("drivers");
        fs_err::create_dir(&home)?;
        command::feed(Command::new("tar").args(["--extract", "--directory"]).arg(&home), &source)?;
        python_and_node(&home)?;
        go(&home.join("go"))?;
        java(&home.join("java"))?;
        // Cache cargo's target directory, so that updating one driver does not recompile the other drivers.
        rust(&home.join("rust"), &cache.path("drivers-target"))?;
        arguments.push(format!("--customize-hook=copy-in {} /opt", home.display()));
        let layer = scratch.path().join("root.tar");
        postgres.bootstrap(&arguments, &layer)?;
        archive::write(REFERENCE, Architecture::HOST, &config, &layer, path)
    })
}

/// Packs the sources of the programs into a reproducible tar file.
fn source() -> Result<Vec<u8>> {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"]);
    // Exclude the output of local builds.
    tar.args(["--mode=u=rwX,go=rX", "--exclude=node_modules", "--exclude=target", "--exclude=packages"]);
    let output = tar.arg("--directory").arg(checkout::root().join("tests/drivers")).arg(".").output();
    let output = output.context("starting tar")?;
    ensure!(output.status.success(), "tar: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}

/// Installs the Python and Node drivers together, because the type checker for Python is a Node package.
fn python_and_node(home: &Path) -> Result<()> {
    let python = home.join("python");
    let packages = python.join("packages");
    wheels::install("fetch the Python drivers", &python.join("requirements.txt"), &packages)?;
    packages::provide("npm", "npm")?;
    let npm = |arguments: &[&str]| {
        let mut npm = Command::new("npm");
        npm.args(arguments).current_dir(home.join("node"));
        npm
    };
    command::run("fetch the Node drivers", npm(&["ci", "--ignore-scripts"]))?;
    command::run("check the types of the Node and Python programs", npm(&["run", "check"]))?;
    command::run("remove the checkers", npm(&["prune", "--omit=dev", "--ignore-scripts"]))
}

fn go(source: &Path) -> Result<()> {
    let compiler = golang::compiler(&Cache::open()?)?;
    let go = |arguments: &[&str]| {
        let mut go = golang::go(&compiler, source, "readonly");
        go.args(arguments);
        go
    };
    command::run("check the Go program", go(&["vet", "."]))?;
    command::run("build the Go program", go(&["build", "-trimpath", "-o", "drivers", "."]))
}

/// Puts the dependencies of a `pom.xml` beside it, and checks their hashes.
pub(crate) fn fetch_jars(source: &Path) -> Result<()> {
    packages::provide("mvn", "maven")?;
    let mut fetch = Command::new("mvn");
    fetch.args(["--batch-mode", "--quiet", "dependency:copy-dependencies", "-DoutputDirectory=."]);
    fetch.current_dir(source);
    command::run("fetch the Java libraries", fetch)?;
    let mut verify = Command::new("sha256sum");
    command::output(verify.args(["--check", "--quiet", "dependencies.sha256"]).current_dir(source)).map(drop)
}

fn java(source: &Path) -> Result<()> {
    packages::provide("javac", "default-jdk-headless")?;
    fetch_jars(source)?;
    let mut compile = Command::new("javac");
    compile.args(["--release", "25", "-Xlint:all", "-Werror", "--class-path", "*"]);
    compile.args(["Drivers.java", "Pools.java", "Timeouts.java"]).current_dir(source);
    command::run("build the Java program", compile)
}

fn rust(source: &Path, target: &Path) -> Result<()> {
    let cargo = |task: &str| -> Result<Command> {
        let mut cargo = checkout::cargo([task, "--locked"]);
        cargo.current_dir(source).env("CARGO_TARGET_DIR", target);
        Architecture::HOST.make_static(&mut cargo)?;
        Ok(cargo)
    };
    let mut lint = cargo("clippy")?;
    lint.args(["--", "--deny", "warnings"]);
    command::run("check the Rust program", lint)?;
    command::run("build the Rust program", cargo("build")?)?;
    let program = target.join(Architecture::HOST.rust_target()).join("debug/drivers");
    Ok(fs_err::copy(program, source.join("drivers")).map(drop)?)
}

//! Runs the README's commands for an installation, with a cold build and without overriding any image's name.
//!
//! The tests reach no public registry. So *stand-ins* from Debian's packages take the names of the official images of
//! Rust and PostgreSQL. Unlike in [`super::building`], the build borrows only the host's CA certificates.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use super::docker::DockerEngine;
use super::registry::LocalRegistry;
use super::{building, empty_rig, rust_version};
use crate::cache::Cache;
use crate::images::{self, DEFAULT_MAJOR};
use crate::{checkout, command};

/// The manual promises that this is enough for two compilers.
const MEMORY_KIB: u64 = 4 << 20;
const BUILD_OPTIONS: &str = "--network=host --build-arg=CARGO_BUILD_JOBS=2";
/// Like the official image, this has rustup with the smallest profile, and so no target for musl.
const RUST_STAND_IN: &str = "FROM debian-stand-in
ARG VERSION
ENV RUSTUP_HOME=/usr/local/rustup CARGO_HOME=/usr/local/cargo PATH=/usr/local/cargo/bin:/usr/sbin:/usr/bin
COPY ca-certificates.crt /usr/local/share/ca-certificates/host.crt
COPY rustup /tmp/rustup-init
RUN update-ca-certificates && /tmp/rustup-init -y --no-modify-path --profile minimal --default-toolchain $VERSION
";

pub(super) fn run(cache: &Cache) -> Result<()> {
    let mut registry = LocalRegistry::start(cache)?;
    let commands = readme_commands()?.replace("REGISTRY", &registry.prefix());
    let (build, rest) = commands.split_once('\n').context("the README has only one command")?;
    let (install, psql) = rest.trim().rsplit_once('\n').context("the README has no command for psql")?;

    // The rig comes first, so that one which is in use ends the test before the long build.
    let _rig = empty_rig()?;
    let docker = DockerEngine::start(cache)?;
    make_rust_stand_in(cache, &docker)?;
    build_cold(&docker, &format!("{build} {BUILD_OPTIONS}"))?;

    registry.serve_in_node()?;
    name_postgres_stand_in()?;
    let rig = command::output(&mut checkout::xtask(["rig", "env"])?)?;
    let shell = |script: &str| {
        let mut shell = docker.client("sh");
        shell.arg("-ec").arg(format!("{rig}{script}")).current_dir(checkout::root());
        shell
    };
    command::run("push, install, and wait for the cluster", shell(install))?;
    let answer = command::feed(&mut shell(psql), b"SET timezone = 'US/Eastern'; SHOW timezone;\n")?;
    ensure!(answer.contains("US/Eastern"), "psql has answered {answer}");
    Ok(())
}

fn readme_commands() -> Result<String> {
    let readme = fs::read_to_string(checkout::root().join("README.md"))?;
    let block = readme
        .split("```")
        .find_map(|it| it.strip_prefix("sh\n").filter(|it| it.starts_with("docker build")));
    Ok(block.context("the README has no block that begins with docker build")?.to_owned())
}

fn make_rust_stand_in(cache: &Cache, docker: &DockerEngine) -> Result<()> {
    let root = building::debian_with_compiler(cache)?;
    command::output(docker.client("docker").arg("import").arg(root).arg("debian-stand-in"))?;
    let context = tempfile::tempdir().context("making a directory for the stand-in")?;
    let rustup = command::output(&mut command::command("which", ["rustup"]))?;
    fs_err::copy(rustup.trim(), context.path().join("rustup"))?;
    fs::copy("/etc/ssl/certs/ca-certificates.crt", context.path().join("ca-certificates.crt"))?;
    fs::write(context.path().join("Dockerfile"), RUST_STAND_IN)?;
    let version = rust_version()?;
    let mut build = docker.client("docker");
    build.args(["build", "--network=host"]).arg(format!("--build-arg=VERSION={version}"));
    build.arg(format!("--tag=rust:{version}-bookworm")).arg(context.path());
    command::run("build a stand-in for the Rust image", build)
}

fn build_cold(docker: &DockerEngine, command_line: &str) -> Result<()> {
    let mut build = docker.client("sh");
    build.args(["-c", command_line]).current_dir(checkout::root());
    let started = Instant::now();
    let building = thread::spawn(|| command::run("build the Dockerfile", build));
    let mut peak_kib = 0;
    while !building.is_finished() {
        peak_kib = peak_kib.max(docker.used_kib());
        thread::sleep(Duration::from_millis(500));
    }
    building.join().map_err(|_| anyhow!("a thread died"))??;
    println!("the cold build took {} s, and at most {} MiB", started.elapsed().as_secs(), peak_kib >> 10);
    ensure!(
        (1..MEMORY_KIB).contains(&peak_kib),
        "the build's memory is unknown, or more than the manual says"
    );
    Ok(())
}

/// Gives the rig's PostgreSQL the names that the chart and the example's client have for the official image.
fn name_postgres_stand_in() -> Result<()> {
    let values = fs::read_to_string(checkout::root().join("charts/matriarch-operator/values.yaml"))?;
    let values: serde_yaml::Value = serde_yaml::from_str(&values)?;
    let of_members =
        values["postgresImages"][DEFAULT_MAJOR.to_string()].as_str().context("no default image")?;
    let mut tag = checkout::xtask(["rig", "shell", "1", "ctr", "images", "tag"])?;
    tag.arg(images::default_postgres())
        .arg(of_members)
        .arg(format!("docker.io/library/postgres:{DEFAULT_MAJOR}"));
    command::output(&mut tag).map(drop)
}

//! Publishes a release to a registry on loopback, and installs it on an empty rig from that result alone.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::registry::LocalRegistry;
use super::{empty_rig, kubectl, run_cluster};
use crate::cache::Cache;
use crate::deploy::{DeployTarget, RELEASE};
use crate::images::Architecture;
use crate::release::{NAMESPACE, PLUGIN, VERSION};
use crate::{checkout, command};

pub(super) fn run(cache: &Cache) -> Result<()> {
    let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for the release")?;
    let out = scratch.path().join("out");
    let mut local_registry = LocalRegistry::start(cache)?;
    let registry = local_registry.prefix();
    let release = || -> Result<Command> {
        let mut release = checkout::xtask([
            "release",
            "--plain-http",
            "--allow-outdated",
            "--registry",
            &registry,
            "--out",
        ])?;
        release.arg(&out);
        Ok(release)
    };
    command::run("make a release", release()?)?;
    let bills_and_manifest = || {
        let mut sums = command::command("sh", ["-c", "sha256sum *.cdx.json install.yaml"]);
        command::output(sums.current_dir(&out))
    };
    let first = bills_and_manifest()?;
    fs::remove_dir_all(&out)?;
    command::run("repeat it", release()?)?;
    ensure!(bills_and_manifest()? == first, "the repeated release describes another image");
    command::output(command::command("sha256sum", ["--check", "--strict", "SHA256SUMS"]).current_dir(&out))?;
    let plugin = format!("{PLUGIN}-{VERSION}-linux-{}.tar.gz", Architecture::HOST.name());
    command::output(command::command("tar", ["-xzf", &plugin]).current_dir(&out))?;
    let version = command::output(Command::new(out.join(PLUGIN)).arg("--version"))?;
    ensure!(version.contains(VERSION), "the plugin's version is {version}");
    let image = format!("docker://{registry}/matriarch:{VERSION}");
    for name in Architecture::ALL.map(Architecture::name) {
        let inspect = ["--override-arch", name, "inspect", "--config", "--tls-verify=false", &image];
        let found: Value = serde_json::from_str(&command::output(&mut command::command("skopeo", inspect))?)?;
        ensure!(found["architecture"] == name, "the image for {name} is {found}");
    }

    let _rig = empty_rig()?;
    local_registry.serve_in_node()?;
    install_both_ways(&out.join("install.yaml"), &registry)?;

    let mut overwrite = command::command(
        "skopeo",
        ["copy", "--insecure-policy", "--src-tls-verify=false", "--dest-tls-verify=false"],
    );
    command::output(overwrite.args([&image, &image]))?;
    ensure!(!command::succeeds(&mut release()?)?, "the release has replaced another image of its version");
    Ok(())
}

fn install_both_ways(manifest: &Path, registry: &str) -> Result<()> {
    let manifest = format!("--filename={}", manifest.display());
    kubectl(["apply", "--server-side", &manifest])?;
    check_installation(&format!("{registry}/matriarch@sha256:"))?;
    kubectl(["delete", &manifest, "--timeout=3m"])?;

    let chart = format!("oci://{registry}/charts/matriarch-operator");
    let mut install =
        DeployTarget::Rig.helm(["install", RELEASE, &chart, "--version", VERSION, "--plain-http"])?;
    install.args(["--namespace", NAMESPACE, "--create-namespace"]);
    command::run("install the published chart", install)?;
    check_installation(&format!("{registry}/matriarch:{VERSION}"))
}

fn check_installation(image: &str) -> Result<()> {
    kubectl(["rollout", "status", "deployment", "--namespace", NAMESPACE, "--timeout=3m"])?;
    run_cluster(json!({"image": "rig.test/pg:17"}))?;
    let agent = kubectl(["get", "pod/pg-0", "--output=jsonpath={.spec.initContainers[0].image}"])?;
    ensure!(agent.starts_with(image), "the agent comes from {agent}, not from {image}");
    fail_over()?;
    kubectl(["delete", "postgrescluster/pg", "--cascade=foreground", "--timeout=3m"]).map(drop)
}

/// The scenarios run unoptimised programs, so the released ones must show a failover here.
fn fail_over() -> Result<()> {
    let wait_until = |failure: &str, is_reached: &dyn Fn(&Value) -> bool| {
        command::wait_until(Duration::from_secs(180), Duration::from_millis(500), failure, || {
            let cluster: Value =
                serde_json::from_str(&kubectl(["get", "postgrescluster/pg", "--output=json"])?)?;
            let status = &cluster["status"];
            Ok(status["phase"] == "Healthy" && status["readyInstances"] == 2 && is_reached(status))
        })
    };
    let sql =
        |pod, statement| kubectl(["exec", pod, "--", "psql", "--username=postgres", "-XqAtc", statement]);
    let two_members = r#"--patch={"spec":{"instances":2,"durability":{"whenShort":"continue"}}}"#;
    kubectl(["patch", "postgrescluster/pg", "--type=merge", two_members])?;
    wait_until("no standby joins", &|status| !status["electorates"][0]["members"][0].is_null())?;
    sql("pg-0", "CREATE TABLE kept AS SELECT 1 AS a")?;
    kubectl(["delete", "pod/pg-0", "--force", "--grace-period=0"])?;
    wait_until("the standby does not take over", &|status| status["master"] == "pg-1")?;
    let next = sql("pg-1", "INSERT INTO kept SELECT a + 1 FROM kept RETURNING a")?;
    ensure!(next.trim() == "2", "the row was lost in the failover");
    Ok(())
}

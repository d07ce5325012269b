//! Tests the ways in which the product reaches its users. They take too long for CI.

mod arm64;
mod building;
pub(crate) mod cgroup_v2;
mod docker;
mod first_installation;
mod guest;
mod registry;
mod release;

use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::case::TestCase;
use super::fixtures::Need;
use crate::cache::Cache;
use crate::deploy::DeployTarget;
use crate::rig::StartedRig;
use crate::{checkout, command, conda, packages};

type Test = fn(&Cache) -> Result<()>;

const WITH_PROGRAMS: [(&str, Test); 5] = [
    ("without-root", building::without_root),
    ("dockerfile", building::dockerfile),
    ("release", release::run),
    ("arm64", arm64::run),
    ("cgroup-v2", guest::run),
];

pub(super) fn tests() -> Vec<TestCase> {
    let run = |test: Test| packages::ensure_installed().and_then(|()| test(&Cache::open()?));
    let case = |(name, test)| TestCase::function(name, move || run(test)).with_own_row();
    let with_programs = WITH_PROGRAMS.map(|test| case(test).needing(Need::ReleaseProfile));
    [case(("workflows", workflows)), case(("first-installation", first_installation::run))]
        .into_iter()
        .chain(with_programs)
        .collect()
}

fn workflows(cache: &Cache) -> Result<()> {
    let mut lint = Command::new(conda::ensure(cache, "actionlint", &["actionlint"])?.join("actionlint"));
    lint.current_dir(checkout::root());
    command::run("actionlint", lint)
}

/// The version of Rust that the Dockerfile names.
fn rust_version() -> Result<String> {
    let dockerfile = std::fs::read_to_string(checkout::root().join("Dockerfile"))?;
    let version =
        dockerfile.lines().find_map(|it| it.strip_prefix("ARG RUST_IMAGE=rust:")?.strip_suffix("-bookworm"));
    Ok(version.context("the Dockerfile names no image of Rust")?.to_owned())
}

/// Starts a rig on which nothing is installed.
fn empty_rig() -> Result<StartedRig> {
    let started = StartedRig::unless_running(None, &["--nodes", "1"])?;
    started.context("this test needs a rig of its own; run `cargo xtask rig down` first")
}

fn kubectl<const N: usize>(arguments: [&str; N]) -> Result<String> {
    command::output(&mut DeployTarget::Rig.kubectl(arguments)?)
}

/// Creates the cluster `pg` with one member, and waits until its first backup is complete.
fn run_cluster(mut spec: Value) -> Result<()> {
    spec["instances"] = json!(1);
    spec["deletionPolicy"] = json!("Delete");
    spec["storage"] = json!({"size": "1Gi"});
    spec["backup"] = json!({"repositories": [{"name": "local", "volume": {"size": "1Gi"}}]});
    let cluster = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster", "metadata": {"name": "pg"}, "spec": spec});
    command::feed(
        &mut DeployTarget::Rig.kubectl(["apply", "--filename=-"])?,
        cluster.to_string().as_bytes(),
    )?;
    for (what, wanted) in [
        ("ready", "--for=condition=Ready"),
        ("backed up", "--for=jsonpath={.status.backup.repositories[0].lastBackup}"),
    ] {
        let wait = DeployTarget::Rig.kubectl(["wait", "postgrescluster/pg", wanted, "--timeout=5m"])?;
        command::run(&format!("wait until the cluster is {what}"), wait).inspect_err(|_| {
            for seen in [kubectl(["describe", "postgrescluster/pg"]), kubectl(["logs", "pg-0", "--tail=40"])]
            {
                println!("{}", seen.unwrap_or_else(|error| format!("{error:#}")));
            }
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workflow(name: &str) -> String {
        std::fs::read_to_string(checkout::root().join(".github/workflows").join(name)).unwrap()
    }

    #[test]
    fn the_dockerfile_and_the_workflows_name_one_exact_version_of_rust() {
        let version = rust_version().unwrap();
        assert_eq!(version.split('.').count(), 3, "{version}");
        for name in ["test.yaml", "release.yaml"] {
            assert!(workflow(name).contains(&format!("RUSTUP_TOOLCHAIN: \"{version}\"\n")), "{name}");
        }
    }

    #[test]
    fn the_workflow_for_kind_finds_the_commands_of_the_manual() {
        let text = workflow("kind.yaml");
        let extract = text.lines().map(str::trim).find_map(|line| line.strip_suffix(" > kind.sh")).unwrap();
        let script =
            command::output(command::command("sh", ["-c", extract]).current_dir(checkout::root())).unwrap();
        let programs: Vec<&str> = script.lines().filter_map(|line| line.split(' ').next()).collect();
        assert!(programs.starts_with(&["docker", "kind"]) && programs.ends_with(&["kubectl"]), "{script}");
    }

    #[test]
    fn the_workflow_for_kind_names_its_version() {
        let text = workflow("kind.yaml");
        let step = text.split("- uses: ").find(|step| step.starts_with("helm/kind-action")).unwrap();
        assert!(step.lines().any(|line| line.trim().starts_with("version: v")), "{step}");
    }

    #[test]
    fn workflows_only_call_xtask() {
        for name in ["test.yaml", "release.yaml"] {
            let text = workflow(name);
            let commands: Vec<&str> =
                text.lines().filter_map(|line| Some(line.split_once(" run: ")?.1)).collect();
            // xtask compiles only on Linux, and needs its tool chain first. It changes no setting of the kernel.
            let is_allowed = |it: &&str| {
                it.contains("cargo xtask ")
                    || it.contains("-apple-darwin")
                    || it.starts_with("sudo sysctl ")
                    || it.starts_with("rustup toolchain install ")
            };
            assert!(!commands.is_empty() && commands.iter().all(is_allowed), "{commands:?}");
        }
    }
}

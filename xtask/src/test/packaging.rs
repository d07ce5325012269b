//! Tests the ways in which the product reaches its users. They take too long for CI.

mod arm64;
mod building;
pub(crate) mod cgroup_v2;
mod guest;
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
    [case(("workflows", workflows))].into_iter().chain(with_programs).collect()
}

fn workflows(cache: &Cache) -> Result<()> {
    let mut lint = Command::new(conda::ensure(cache, "actionlint", &["actionlint"])?.join("actionlint"));
    lint.current_dir(checkout::root());
    command::run("actionlint", lint)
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

    #[test]
    fn workflows_only_call_xtask() {
        for name in ["test.yaml", "release.yaml"] {
            let text =
                std::fs::read_to_string(checkout::root().join(".github/workflows").join(name)).unwrap();
            let commands: Vec<&str> =
                text.lines().filter_map(|line| Some(line.split_once(" run: ")?.1)).collect();
            // xtask compiles only on Linux, and needs its tool chain first.
            let is_allowed = |it: &&str| {
                it.contains("cargo xtask ")
                    || it.contains("-apple-darwin")
                    || it.starts_with("rustup toolchain install ")
            };
            assert!(!commands.is_empty() && commands.iter().all(is_allowed), "{commands:?}");
        }
    }
}

//! Runs `cargo xtask demo` and some end-to-end scenarios with several Kubernetes versions, IP families and
//! cluster domains, and with stand-ins for some platforms. Each combination gets a new rig.

use anyhow::{Context, Result, ensure};

use super::case::{TestCase, Tier};
use super::fixtures::Need;
use crate::checkout;
use crate::golang::{KUBERNETES, default_kubernetes};
use crate::rig::StartedRig;

const RIG: &str = "environment";

/// Each entry holds a Kubernetes version, the IP families and the cluster domain.
const ENVIRONMENTS: [([&str; 3], Tier); 5] = [
    (["1.33.4", "dual", "example.test"], Tier::Ci),
    (["1.34.3", "ipv6", "cluster.local"], Tier::Long),
    (["1.35.12", "ipv4", "cluster.local"], Tier::Long),
    ([KUBERNETES, "ipv4", "cluster.local"], Tier::Ci),
    (["1.37.3", "ipv6", "cluster.local"], Tier::Ci),
];

const SCENARIOS: [&str; 7] =
    ["ready", "rights", "bad-input", "addresses", "proxy", "namespace-deleted", "demo"];

/// The values of `rig up --stand-in`.
const STAND_INS: [&str; 4] = ["eks", "k3s", "talos", "autopilot"];
/// These cover the start, a failover, the proxy, a roll-out and pgBackRest.
const ON_STAND_INS: [&str; 5] = ["ready", "master-forced", "proxy", "kubectl", "backup-volume"];

pub(super) fn tests() -> Vec<TestCase> {
    let environment = |(parts, tier): ([&'static str; 3], _)| {
        let [version, families, domain] = parts;
        let options = ["--kubernetes", version, "--ip-family", families, "--cluster-domain", domain];
        TestCase::function(&parts.join("-"), move || run(&options, &SCENARIOS))
            .in_tier(tier)
            .with_own_row()
            .needing(Need::Kubernetes(version))
    };
    let stand_in = |platform: &'static str| {
        TestCase::function(&format!("{platform}-stand-in"), move || {
            run(&["--stand-in", platform], &ON_STAND_INS)
        })
        .in_tier(Tier::Long)
        .with_own_row()
        .needing(Need::Kubernetes(default_kubernetes()))
    };
    ENVIRONMENTS.map(environment).into_iter().chain(STAND_INS.map(stand_in)).collect()
}

fn run(options: &[&str], scenarios: &[&str]) -> Result<()> {
    let _rig = StartedRig::unless_running(Some(RIG), options)?.with_context(|| {
        format!("a rig is left from another run; `MATRIARCH_RIG={RIG} cargo xtask rig down` removes it")
    })?;
    let status = checkout::xtask(["test", "e2e", "--no-ledger", "--exact"])?
        .args(scenarios)
        .env("MATRIARCH_RIG", RIG)
        .status()?;
    ensure!(status.success(), "a scenario failed");
    Ok(())
}

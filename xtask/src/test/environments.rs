//! Runs `cargo xtask demo` and some end-to-end scenarios with several Kubernetes versions, IP families and
//! cluster domains. Each combination gets a new rig.

use anyhow::{Context, Result, ensure};

use super::case::{TestCase, Tier};
use super::fixtures::Need;
use crate::checkout;
use crate::golang::KUBERNETES;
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

pub(super) fn tests() -> Vec<TestCase> {
    let case = |(parts, tier): ([&'static str; 3], _)| {
        TestCase::function(&parts.join("-"), move || run(parts))
            .in_tier(tier)
            .with_own_row()
            .needing(Need::Kubernetes(parts[0]))
    };
    ENVIRONMENTS.map(case).into()
}

fn run([version, families, domain]: [&str; 3]) -> Result<()> {
    let options = ["--kubernetes", version, "--ip-family", families, "--cluster-domain", domain];
    let _rig = StartedRig::unless_running(Some(RIG), &options)?.with_context(|| {
        format!("a rig is left from another run; `MATRIARCH_RIG={RIG} cargo xtask rig down` removes it")
    })?;
    let status = checkout::xtask(["test", "e2e", "--no-ledger", "--exact"])?
        .args(SCENARIOS)
        .env("MATRIARCH_RIG", RIG)
        .status()?;
    ensure!(status.success(), "a scenario failed");
    Ok(())
}

//! Runs `cargo xtask demo` and some end-to-end scenarios with several Kubernetes versions, IP families and
//! cluster domains. Each combination gets a new rig.

use anyhow::{Result, ensure};

use super::counts::Counts;
use super::layers::check_with_output;
use crate::checkout;
use crate::rig::StartedRig;

const RIG: &str = "environment";

/// Each entry holds a Kubernetes version, the IP families and the cluster domain. The oldest and the newest
/// version come first, because only the first two entries run by default.
const ENVIRONMENTS: [[&str; 3]; 4] = [
    ["1.33.4", "dual", "example.test"],
    ["1.37.3", "ipv6", "cluster.local"],
    ["1.34.3", "ipv6", "cluster.local"],
    ["1.35.12", "ipv4", "cluster.local"],
];

const SCENARIOS: [&str; 6] = ["ready", "rights", "bad-input", "addresses", "proxy", "namespace-deleted"];

pub(super) fn run(versions: &[String]) -> Result<Counts> {
    let mut chosen = ENVIRONMENTS.to_vec();
    if versions.is_empty() {
        chosen.truncate(2);
    } else {
        chosen.retain(|[version, ..]| versions.iter().any(|wanted| version.starts_with(wanted)));
    }
    ensure!(!chosen.is_empty(), "the versions are {}", ENVIRONMENTS.map(|[version, ..]| version).join(", "));
    let mut counts = Counts::default();
    for [version, families, domain] in chosen {
        println!("== Kubernetes {version}, {families}, {domain}");
        let options = ["--kubernetes", version, "--ip-family", families, "--cluster-domain", domain];
        let _rig = StartedRig::unless_running(Some(RIG), &options)?;
        let (mut scenarios, mut demo) = (checkout::xtask(["test", "e2e"])?, checkout::xtask(["demo"])?);
        scenarios.args(SCENARIOS).env("MATRIARCH_RIG", RIG);
        demo.env("MATRIARCH_RIG", RIG);
        counts += check_with_output(scenarios);
        counts += check_with_output(demo);
    }
    Ok(counts)
}

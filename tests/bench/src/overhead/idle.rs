//! Measures the memory and CPU time of idle agents and supervisors.

use std::time::{Duration, Instant};

use agent_tests::member::Member;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::pair::Pair;
use crate::process::{self, Memory};

/// The resource usage of one idle process.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Idle {
    /// `agent` or `supervisor`.
    pub(super) process: String,
    #[serde(alias = "master")]
    pub(super) primary: bool,
    /// Memory in KiB.
    pub(super) memory: Memory,
    /// The part of the resident memory that is not file-backed, in KiB.
    pub(super) anonymous: u64,
    /// CPU usage as a fraction of one core.
    pub(super) cores: f64,
}

/// Measures every agent and supervisor over the period `during`.
pub(super) async fn watch(pair: &Pair, primary: &str, during: Duration) -> Result<Vec<Idle>> {
    let mut watched = Vec::new();
    for member in &pair.members {
        let supervisor = member.supervisor().with_context(|| format!("{} does not run", member.name))?;
        for (process, pid) in [("supervisor", supervisor), ("agent", agent(member, supervisor)?)] {
            watched.push((member, process, pid, process::computed(pid)?));
        }
    }
    let begun = Instant::now();
    tokio::time::sleep(during).await;
    let during = begun.elapsed();
    watched
        .into_iter()
        .map(|(member, process, pid, before)| {
            let computed = process::computed(pid)?.saturating_sub(before);
            Ok(Idle {
                process: process.to_owned(),
                primary: member.name == primary,
                memory: process::memory(pid)?,
                anonymous: process::anonymous(pid)?,
                cores: process::cores(computed, during),
            })
        })
        .collect()
}

/// Finds the agent's PID among the supervisor's children.
fn agent(member: &Member, supervisor: u32) -> Result<u32> {
    let mut children = process::children(supervisor)?.into_iter();
    let found =
        children.find(|pid| process::name(*pid).is_some_and(|name| name.starts_with("matriarch-agent")));
    found.with_context(|| format!("{} has no agent", member.name))
}

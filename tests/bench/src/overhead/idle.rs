//! Measures the memory and CPU time of idle agents and supervisors.

use std::time::{Duration, Instant};

use agent_tests::member::LocalMember;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::pair::AgentPair;
use crate::process::{self, ProcessMemory};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IdleUsage {
    /// `agent` or `supervisor`.
    pub(super) process: String,
    #[serde(alias = "master")]
    pub(super) primary: bool,
    pub(super) memory: ProcessMemory,
    /// The part of the resident memory that is not file-backed, in KiB.
    pub(super) anonymous: u64,
    /// CPU usage as a fraction of one core.
    pub(super) cores: f64,
}

pub(super) async fn watch(pair: &AgentPair, primary: &str, during: Duration) -> Result<Vec<IdleUsage>> {
    let mut watched = Vec::new();
    for member in &pair.members {
        let supervisor = member.supervisor().with_context(|| format!("{} does not run", member.name))?;
        for (process, pid) in [("supervisor", supervisor), ("agent", agent(member, supervisor)?)] {
            watched.push((member, process, pid, process::cpu_time(pid)?));
        }
    }
    let begun = Instant::now();
    tokio::time::sleep(during).await;
    let during = begun.elapsed();
    watched
        .into_iter()
        .map(|(member, process, pid, before)| {
            let cpu_time = process::cpu_time(pid)?.saturating_sub(before);
            Ok(IdleUsage {
                process: process.to_owned(),
                primary: member.name == primary,
                memory: process::memory(pid)?,
                anonymous: process::anonymous(pid)?,
                cores: process::cores(cpu_time, during),
            })
        })
        .collect()
}

fn agent(member: &LocalMember, supervisor: u32) -> Result<u32> {
    let mut children = process::children(supervisor)?.into_iter();
    let found =
        children.find(|pid| process::name(*pid).is_some_and(|name| name.starts_with("matriarch-agent")));
    found.with_context(|| format!("{} has no agent", member.name))
}

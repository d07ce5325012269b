//! One repetition of the operator's scale benchmark. It starts the operator and measures three phases: the
//! first reconciles, an idle period, and a series of edits to the clusters.

use std::time::{Duration, Instant};

use anyhow::Result;
use jiff::Timestamp;
use operator_tests::world::OperatorWorld;
use serde::{Deserialize, Serialize};

use super::edits;
use super::operator::OperatorLauncher;
use super::stand_ins::StandIns;
use crate::process::{self, ProcessMemory};

/// The pause before the idle period. After the operator has applied all objects, it still writes statuses and
/// Events, and runs queued reconciles.
const SETTLE: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ScaleResult {
    /// When the repetition ended.
    pub(super) at: String,
    /// The size of the operator's binary, which identifies the build.
    pub(super) program_bytes: u64,
    pub(super) clusters: u32,
    /// Members per cluster.
    pub(super) instances: u32,
    /// The time from the operator's start until it won its leader election.
    pub(super) leads_ms: u64,
    /// The time from the operator's start until it applied the last object of the last cluster.
    pub(super) applied_ms: u64,
    /// The length of the idle period.
    pub(super) rest_seconds: u64,
    /// Memory at the end of the idle period, in KiB.
    pub(super) at_rest: ProcessMemory,
    /// CPU time during the idle period.
    pub(super) computed_ms: u64,
    /// Requests to the API server during the idle period.
    pub(super) requests: u64,
    /// Reconciles during the idle period.
    pub(super) reconciliations: u64,
    /// For each edit of a cluster, the time until the new value was in the agents' ConfigMap.
    pub(super) edits_ms: Vec<f64>,
    /// Memory after the edits, in KiB.
    pub(super) at_end: ProcessMemory,
}

impl ScaleResult {
    /// Requests per minute per cluster during the idle period.
    pub(super) fn requests_per_minute(&self) -> f64 {
        self.requests as f64 * 60.0 / self.rest_seconds as f64 / f64::from(self.clusters)
    }

    /// Idle CPU usage as a fraction of one core.
    pub(super) fn cores(&self) -> f64 {
        process::cores(Duration::from_millis(self.computed_ms), Duration::from_secs(self.rest_seconds))
    }

    pub(super) fn summary(&self) -> String {
        let slowest = self.edits_ms.iter().copied().fold(0.0, f64::max);
        format!(
            "leads after {} ms, all applied after {} ms; {:.1} MiB, {:.2} % of a core and {:.2} requests per minute and cluster at rest; slowest edit {slowest:.0} ms",
            self.leads_ms,
            self.applied_ms,
            self.at_rest.resident as f64 / 1024.0,
            self.cores() * 100.0,
            self.requests_per_minute(),
        )
    }
}

pub(super) async fn measure_once(
    installation: &OperatorLauncher,
    world: &OperatorWorld,
    stand_ins: &StandIns,
    rest: Duration,
    edit_count: u32,
) -> Result<ScaleResult> {
    let clusters = u32::try_from(stand_ins.names().len()).unwrap_or(u32::MAX);
    let operator = installation.start()?;
    let leads = operator.wait_until_leading().await?;
    let applied = operator.wait_until_applied(clusters).await?;
    tokio::time::sleep(SETTLE).await;

    let (before, cpu_time, begun) =
        (operator.metrics().await?, process::cpu_time(operator.pid())?, Instant::now());
    tokio::time::sleep(rest).await;
    let after = operator.metrics().await?;
    let cpu_time = process::cpu_time(operator.pid())?.saturating_sub(cpu_time);
    // The sleep may have lasted longer than `rest`, so scale the CPU time down to `rest`.
    let cpu_time = cpu_time.mul_f64(rest.as_secs_f64() / begun.elapsed().as_secs_f64());
    let at_rest = process::memory(operator.pid())?;

    let edits = edits::edit(world, stand_ins.names(), edit_count).await?;
    let at_end = process::memory(operator.pid())?;
    operator.end().await?;
    Ok(ScaleResult {
        at: Timestamp::now().to_string(),
        program_bytes: installation.program_bytes(),
        clusters,
        instances: stand_ins.instances(),
        leads_ms: milliseconds(leads),
        applied_ms: milliseconds(applied),
        rest_seconds: rest.as_secs(),
        at_rest,
        computed_ms: milliseconds(cpu_time),
        requests: after.requests(&[])?.saturating_sub(before.requests(&[])?),
        reconciliations: after.reconciliations()?.saturating_sub(before.reconciliations()?),
        edits_ms: edits.iter().map(|it| (it.as_secs_f64() * 10_000.0).round() / 10.0).collect(),
        at_end,
    })
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

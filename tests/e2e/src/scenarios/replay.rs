//! Agents can log the inputs and results of their protocol decisions. This scenario replays the logs of a
//! real cluster in the simulator, and expects the same decisions.
//!
//! Fails if an agent's state depends on input that it does not log, or serialization changes a logged input.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::faults::{Fault, exec};
use crate::scenarios::failover;
use crate::world::E2eWorld;

/// The agents' decision log, on a world-writable volume of the pod.
const LOG: &str = "/tmp/decisions.jsonl";

pub(crate) async fn decisions(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("replay").await?;
    let container = json!({"name": "postgres", "env": [{"name": "MATRIARCH_DECISION_LOG", "value": LOG}]});
    let change = json!({"spec": {"podTemplate": {"spec": {"containers": [container]}}}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    failover::run_fault_on(world, &cluster, Fault::Postmaster, 3).await?;
    failover::run_fault_on(world, &cluster, Fault::Postmaster, 3).await?;
    for member in cluster.snapshot(world).await?.members {
        let text = exec(world, &namespace, &member.name, &["cat", LOG]).await?;
        // The last line may be half written.
        let whole = text.rfind('\n').map_or("", |end| text.get(..=end).unwrap_or_default());
        let file = tempfile::NamedTempFile::new().context("make a file for a log")?;
        std::fs::write(file.path(), whole).context("write a log")?;
        let said = world.sim(&["--replay", &file.path().display().to_string()]).await?;
        let lines = whole.lines().count();
        ensure!(lines > 50, "{} wrote {lines} lines only", member.name);
        world.say(format!("{}, {lines} lines: {}", member.name, said.trim()));
    }
    world.remove_namespace(&namespace).await
}

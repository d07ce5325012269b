//! Creates clusters for the scale benchmark, and simulates their kubelets and agents.
//!
//! Until a cluster is healthy, [`fake_agents`] marks its pods ready, names a leader in the record, and routes
//! clients to that leader. After that, the only write is a renewal of the Lease every ten seconds, as in a
//! real cluster in quorum mode.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::{Phase, PostgresClusterStatus};
use futures::StreamExt as _;
use futures::stream;
use kubernetes::record::{RecordRead, Swapped};
use operator_tests::fake_agents;
use operator_tests::world::OperatorWorld;
use serde_json::json;
use tokio::task::JoinSet;

const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const AT_ONCE: usize = 8;
const STEP_INTERVAL: Duration = Duration::from_millis(300);
/// How long a new cluster may take to become healthy. The timeout is long because the controller manager
/// creates only twenty objects a second, for all clusters together.
const FORM_TIMEOUT: Duration = Duration::from_secs(600);

/// The simulated clusters. Dropping this value stops the renewals of their records.
pub(super) struct StandIns {
    world: OperatorWorld,
    instances: u32,
    names: Vec<String>,
    renewing: JoinSet<()>,
}

impl StandIns {
    pub(super) fn new(world: &OperatorWorld, instances: u32) -> Self {
        Self { world: world.clone(), instances, names: Vec::new(), renewing: JoinSet::new() }
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    pub(super) fn instances(&self) -> u32 {
        self.instances
    }

    /// Creates clusters until there are `count`, and waits until all are healthy.
    pub(super) async fn grow_to(&mut self, count: u32) -> Result<()> {
        let there = u32::try_from(self.names.len()).unwrap_or(u32::MAX);
        let new: Vec<String> = (there..count).map(|number| format!("pg-{number:04}")).collect();
        let (world, instances) = (&self.world, self.instances);
        let mut forming =
            stream::iter(new.clone()).map(|name| form(world, name, instances)).buffer_unordered(AT_ONCE);
        let start = Instant::now();
        let mut done: u32 = 0;
        while let Some(formed) = forming.next().await {
            formed?;
            done += 1;
            if done.is_multiple_of(20) {
                println!("{} clusters are whole after {:.0} s", there + done, start.elapsed().as_secs_f64());
            }
        }
        drop(forming);
        for (number, name) in new.iter().enumerate() {
            let (world, name) = (self.world.clone(), name.clone());
            // Stagger the first renewals over one interval, because real clusters do not all renew at once.
            let first = RENEW_INTERVAL.mul_f64((number % 97) as f64 / 97.0);
            self.renewing.spawn(async move { renew(&world, &name, first).await });
        }
        self.names.extend(new);
        Ok(())
    }
}

async fn form(world: &OperatorWorld, name: String, instances: u32) -> Result<()> {
    let spec =
        json!({"storage": {"size": "1Gi"}, "instances": instances, "durability": {"whenShort": "block"}});
    world.create(&name, spec).await;
    let start = Instant::now();
    loop {
        // A step may end early, for example on a write conflict. That is harmless, because the next step
        // reads everything again.
        let _ = Box::pin(fake_agents::take_turn(world, &name)).await;
        let status = world.status(&name).await;
        if is_healthy(&status, instances) {
            return Ok(());
        }
        ensure!(start.elapsed() < FORM_TIMEOUT, "{name} does not form: {status:?}");
        tokio::time::sleep(STEP_INTERVAL).await;
    }
}

fn is_healthy(status: &PostgresClusterStatus, instances: u32) -> bool {
    let standbys = status.operator.electorates.last().map(|electorate| electorate.members.len());
    let complete = standbys.and_then(|count| u32::try_from(count + 1).ok()) == Some(instances);
    let ready =
        status.operator.ready_instances.and_then(|count| u32::try_from(count).ok()) == Some(instances);
    complete && ready && status.leader.master.is_some() && status.operator.phase == Some(Phase::Healthy)
}

async fn renew(world: &OperatorWorld, name: &str, first: Duration) {
    let records = world.records(name);
    let mut pace = tokio::time::interval_at(tokio::time::Instant::now() + first, RENEW_INTERVAL);
    let mut known: Option<Arc<kubernetes::record::RecordSnapshot>> = None;
    loop {
        pace.tick().await;
        if known.is_none()
            && let RecordRead::Known(there) = records.read().await
        {
            known = Some(Arc::new(there));
        }
        let Some(there) = known.take() else { continue };
        if let Swapped::Won(next) = records.renew(&there).await {
            known = Some(Arc::new(next));
        }
    }
}

//! Measures the time from editing a cluster's parameter until the agents' ConfigMap contains the new value.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::names;
use futures::TryStreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use kube::runtime::{WatchStreamExt as _, watcher};
use operator_tests::fake_agents;
use operator_tests::world::OperatorWorld;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The timeout for one edit. It is generous because it only has to catch a hang.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Maps the name of each ConfigMap to the newest settings in it, and the time at which they arrived.
type LatestSettings = BTreeMap<String, (String, Instant)>;

struct SettingsWatch {
    seen: watch::Receiver<LatestSettings>,
    task: JoinHandle<()>,
}

impl Drop for SettingsWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SettingsWatch {
    fn begin(world: &OperatorWorld) -> Self {
        let (sender, seen) = watch::channel(LatestSettings::new());
        let maps = watcher(world.api::<ConfigMap>(), watcher::Config::default()).default_backoff();
        let task = tokio::spawn(async move {
            let mut maps = std::pin::pin!(maps.applied_objects());
            // The watcher restarts by itself after an error.
            loop {
                match maps.try_next().await {
                    Ok(Some(map)) => sender.send_modify(|seen| {
                        let settings = map.data.as_ref().and_then(|data| data.get(names::SETTINGS_KEY));
                        let settings = settings.cloned().unwrap_or_default();
                        seen.insert(map.name_any(), (settings, Instant::now()));
                    }),
                    Ok(None) => return,
                    Err(_) => {}
                }
            }
        });
        Self { seen, task }
    }

    /// Waits until the ConfigMap `name` contains `wanted`, and returns the arrival time of that version.
    async fn contains(&mut self, name: &str, wanted: &str) -> Result<Instant> {
        let arrival = |seen: &LatestSettings| {
            let (settings, at) = seen.get(name)?;
            settings.contains(wanted).then_some(*at)
        };
        let arrived = self.seen.wait_for(|seen| arrival(seen).is_some());
        let seen = tokio::time::timeout(HANG_TIMEOUT, arrived).await;
        let seen =
            seen.with_context(|| format!("{wanted} did not come to {name} within {HANG_TIMEOUT:?}"))?;
        arrival(&*seen.context("the watch ended")?).context("the settings changed meanwhile")
    }
}

/// Makes `count` edits, spread evenly over the clusters. Returns the latency of each.
pub(super) async fn edit(world: &OperatorWorld, clusters: &[String], count: u32) -> Result<Vec<Duration>> {
    let mut watch = SettingsWatch::begin(world);
    let count = count as usize;
    let mut latencies = Vec::with_capacity(count);
    for number in 0..count {
        let at =
            if clusters.len() >= count { number * clusters.len() / count } else { number % clusters.len() };
        let name = clusters.get(at).context("no cluster to edit")?;
        // Use a value that no earlier edit has set, even in an earlier repetition of the benchmark.
        let milliseconds = 1_000_000 + (jiff::Timestamp::now().as_millisecond() % 1_000_000_000);
        let value = format!("{milliseconds}ms");
        let settings = names::settings(name);
        watch.contains(&settings, "{").await?;
        let asked = Instant::now();
        world.edit(name, json!({"postgres": {"parameters": {"statement_timeout": value}}})).await;
        let done = watch.contains(&settings, &value).await?;
        latencies.push(done.saturating_duration_since(asked));
        // Let the fake agents report that they have applied the new settings. Otherwise the operator would
        // keep requeuing the cluster.
        let _ = Box::pin(fake_agents::take_turn(world, name)).await;
        // Vary the pause, so that edits do not synchronize with any periodic work.
        tokio::time::sleep(Duration::from_millis(100 + (number as u64 * 37) % 200)).await;
    }
    Ok(latencies)
}

//! Checks that nothing piles up. No bound depends on the age of the cluster, so a long life finds each leak.
//!
//! What the manual keeps is exempt: volumes of removed members, backups, history files, diverged WAL, and the
//! WAL that a delayed standby has yet to replay.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use api::names::paths;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::{ControllerRevision, ReplicaSet, StatefulSet};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::ListParams;
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::logs::LineCounts;
use super::patience::{Finding, wait_for};
use crate::cluster::Cluster;
use crate::faults::exec;
use crate::snapshot::ClusterSnapshot;
use crate::world::E2eWorld;

/// The bound of each figure that [`MEASURE`] prints. Slots are bounded by the number of members.
const MEMBER_BOUNDS: [(&str, usize); 8] = [
    ("agent_descriptors", 64),
    ("agent_heap_kib", 32 << 10),
    ("processes", 64),
    ("files_beside_data", 100),
    ("entries_in_data", 50),
    ("logical_slots", 1),
    ("other_files_in_wal", 64),
    // A bound that was lowered takes effect only with later checkpoints.
    ("wal_mib_above_settings", 512),
];
/// An idle member may log this many lines, and one more each second.
const IDLE_LINES: u64 = 40;

/// Prints lines of a name and a value. The arguments are the volume, the agent's private files, [`QUERY`]
/// and the agent's program. Diverged WAL does not count, because it stays until a user discards it.
const MEASURE: &str = r#"
    data=$(readlink -f "$1/pgdata")
    stat -c 'directory %i/%W' "$data"
    for process in /proc/[0-9]*; do
        [ $process/exe -ef "$4" ] || continue
        echo agent_descriptors $(ls $process/fd | wc -l)
        sed -n 's/^RssAnon:[^0-9]*\([0-9]*\).*/agent_heap_kib \1/p' $process/status
    done
    echo processes $(echo /proc/[0-9]* | wc -w)
    echo entries_in_data $(ls -A "$data" | wc -l)
    echo files_beside_data $(find "$1" "$2" /tmp \( -path "$data" -o -name diverged -o -name 'pgdata.diverged*' \
        -o -name spool \) -prune -o -type f -print | wc -l)
    psql -XAt -F ' ' -U postgres -c "$3""#;
const QUERY: &str = "SELECT 'physical_slots', count(*) FROM pg_replication_slots \
        WHERE slot_type = 'physical' \
    UNION ALL SELECT 'logical_slots', count(*) FROM pg_replication_slots WHERE slot_type = 'logical' \
    UNION ALL SELECT 'other_files_in_wal', count(*) FROM pg_ls_waldir() \
        WHERE name !~ '^[0-9A-F]{24}|history$' \
    UNION ALL SELECT 'wal_mib_above_settings', greatest(0, (sum(size) / 1048576)::bigint - \
        (SELECT sum(setting::int) FROM pg_settings \
        WHERE name IN ('max_wal_size', 'wal_keep_size', 'max_slot_wal_keep_size'))) FROM pg_ls_waldir()";

/// Returns what identifies each member's data directory, which the same command reads to save another one.
pub(super) async fn ensure_bounded(
    world: &E2eWorld,
    cluster: &Cluster,
    seen: &ClusterSnapshot,
) -> Result<BTreeMap<String, String>> {
    let command = ["sh", "-c", MEASURE, "sh", paths::VOLUME, paths::TLS, QUERY, paths::AGENT];
    let mut directories = BTreeMap::new();
    for member in seen.pods() {
        // The agent may still be cleaning up after the round.
        let directory = wait_for(&format!("nothing piles up in {}", member.name), async || {
            let figures = exec(world, &cluster.namespace, &member.name, &command).await?;
            ensure_within_bounds(&figures, seen.pods().count())?;
            let directory = values(&figures, "directory").next().context("there is no data directory")?;
            Ok(Finding::Reached(directory.to_owned()))
        })
        .await?;
        directories.insert(member.name.clone(), directory);
    }
    wait_for("no objects pile up", async || {
        ensure_few_objects(world, &cluster.namespace).await.map(Finding::Reached)
    })
    .await?;
    Ok(directories)
}

fn values<'a>(figures: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    figures.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(' '))
}

fn ensure_within_bounds(figures: &str, members: usize) -> Result<()> {
    for (name, bound) in MEMBER_BOUNDS.into_iter().chain([("physical_slots", members + 1)]) {
        let largest = values(figures, name).filter_map(|value| value.parse::<usize>().ok()).max();
        let largest = largest.with_context(|| format!("{name} was not measured: {figures}"))?;
        ensure!(largest <= bound, "{name} is {largest}, and its bound is {bound}");
    }
    Ok(())
}

/// The bounds include the stores and clients of the test. Kubernetes keeps ten old revisions of a workload.
async fn ensure_few_objects(world: &E2eWorld, namespace: &str) -> Result<()> {
    ensure_at_most::<Pod>(world, namespace, 20).await?;
    ensure_at_most::<Secret>(world, namespace, 30).await?;
    ensure_at_most::<ConfigMap>(world, namespace, 12).await?;
    ensure_at_most::<Service>(world, namespace, 15).await?;
    ensure_at_most::<EndpointSlice>(world, namespace, 30).await?;
    ensure_at_most::<Lease>(world, namespace, 3).await?;
    ensure_at_most::<StatefulSet>(world, namespace, 6).await?;
    ensure_at_most::<ReplicaSet>(world, namespace, 15).await?;
    ensure_at_most::<ControllerRevision>(world, namespace, 66).await
}

async fn ensure_at_most<K>(world: &E2eWorld, namespace: &str, bound: usize) -> Result<()>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let objects = world.api::<K>(namespace).list_metadata(&ListParams::default()).await?;
    let names: Vec<String> = objects.iter().map(ResourceExt::name_any).collect();
    ensure!(names.len() <= bound, "there are more than {bound} {}: {names:?}", K::plural(&()));
    Ok(())
}

/// A time in which the members only serve the clients.
pub(super) struct IdlePeriod {
    began: Instant,
    lines_before: BTreeMap<String, u64>,
}

impl IdlePeriod {
    pub(super) fn begin(counts: &LineCounts) -> Self {
        Self { began: Instant::now(), lines_before: counts.borrow().clone() }
    }

    pub(super) fn ensure_quiet(&self, counts: &LineCounts, seen: &ClusterSnapshot) -> Result<()> {
        let seconds = self.began.elapsed().as_secs();
        for member in seen.pods() {
            let count = |counts: &BTreeMap<String, u64>| counts.get(&member.uid).copied().unwrap_or_default();
            let lines = count(&counts.borrow()) - count(&self.lines_before);
            ensure!(
                lines <= IDLE_LINES + seconds,
                "{} logged {lines} lines in {seconds} idle seconds",
                member.name
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_figure_must_be_measured_and_within_its_bound() {
        let full = MEMBER_BOUNDS.map(|(name, bound)| format!("{name} {bound}\n")).concat();
        let passes = |more: &str| ensure_within_bounds(&format!("{full}{more}"), 3).is_ok();
        assert!(passes("physical_slots 4"));
        assert!(!passes("physical_slots 5"));
        assert!(!passes(""));
        for (name, bound) in MEMBER_BOUNDS {
            assert!(!passes(&format!("physical_slots 2\n{name} {}", bound + 1)), "{name}");
        }
    }
}

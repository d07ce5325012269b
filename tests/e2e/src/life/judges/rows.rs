//! Compares the rows of members, of the subscriber and of restored copies with what the clients were told.

use std::time::Duration;

use anyhow::Result;
use api::{Pool, names};

use super::patience::{Finding, wait_for};
use crate::cluster::Cluster;
use crate::life::clients::Clients;
use crate::life::clients::ledger::{ROWS_QUERY, Reach};
use crate::snapshot::ClusterSnapshot;
use crate::steps::sql_on;
use crate::world::{E2eWorld, now};

const MAX_EXAMPLES: usize = 5;

/// After this, the ledger has the attempts up to `since`.
pub(super) async fn wait_for_writes(
    world: &E2eWorld,
    cluster: &Cluster,
    clients: &Clients,
    since: u64,
) -> Result<()> {
    wait_for("clients log in and write", async || {
        Ok(Finding::unless(clients.silent_route(world, cluster, since).await?))
    })
    .await
}

/// Every member must have the rows that were acknowledged `before`, and a delayed one those that are due.
pub(crate) async fn ensure_members_have_rows(
    world: &E2eWorld,
    cluster: &Cluster,
    clients: &Clients,
    before: u64,
) -> Result<()> {
    let seen = cluster.snapshot(world).await?;
    let first = clients.ledger().first_acknowledgement().unwrap_or_default();
    let is_active = seen.status().is_some_and(|status| status.operator.phase == Some(api::Phase::Healthy));
    for member in seen.pods() {
        let due = before.min(now() - delay_of(cluster, &seen, &member.name));
        // A delayed member may not even have the table yet.
        if due > first {
            let may_lag = !is_active || seen.leader() != Some(member.name.as_str());
            ensure_rows(world, cluster, &member.name, clients, Reach::AtLeast(due), may_lag).await?;
        }
    }
    Ok(())
}

/// No later round judges the last rows of a life on the delayed members.
pub(super) async fn wait_out_delays(
    world: &E2eWorld,
    cluster: &Cluster,
    clients: &Clients,
    before: u64,
) -> Result<()> {
    let seen = cluster.snapshot(world).await?;
    for member in &seen.passive {
        let due = before + delay_of(cluster, &seen, &member.name);
        tokio::time::sleep(Duration::from_micros(due.saturating_sub(now()))).await;
        ensure_rows(world, cluster, &member.name, clients, Reach::AtLeast(before), true).await?;
    }
    Ok(())
}

pub(super) async fn ensure_subscriber_has_rows(
    world: &E2eWorld,
    clients: &Clients,
    before: u64,
) -> Result<()> {
    let Some(subscriber) = clients.subscriber.subscribed() else { return Ok(()) };
    let pod = names::pod(&subscriber.name, 0);
    ensure_rows(world, subscriber, &pod, clients, Reach::AtLeast(before), true).await
}

pub(super) async fn ensure_rows(
    world: &E2eWorld,
    cluster: &Cluster,
    pod: &str,
    clients: &Clients,
    reach: Reach,
    may_lag: bool,
) -> Result<()> {
    wait_for(&format!("{pod} has every acknowledged row once"), async || {
        let answer = sql_on(world, cluster, pod, ROWS_QUERY).await?;
        let rows = clients.ledger().compare(&answer, reach)?;
        if !rows.surplus.is_empty() {
            return Ok(Finding::Wrong(describe(&rows.surplus, "must not exist")));
        }
        if rows.missing.is_empty() {
            return Ok(Finding::Reached(()));
        }
        let missing = describe(&rows.missing, "are missing");
        Ok(if may_lag { Finding::pending(rows.found, missing) } else { Finding::Wrong(missing) })
    })
    .await
}

fn describe(rows: &[String], problem: &str) -> String {
    format!("{} rows {problem}, such as {}", rows.len(), rows[..rows.len().min(MAX_EXAMPLES)].join("; "))
}

/// `None` for the default pool.
pub(super) fn pool_of<'a>(cluster: &Cluster, seen: &'a ClusterSnapshot, pod: &str) -> Option<&'a Pool> {
    let pools = &seen.cluster.as_ref()?.spec.pools;
    pools.iter().find(|pool| names::ordinal(&names::pool(&cluster.name, &pool.name), pod).is_some())
}

/// In microseconds.
fn delay_of(cluster: &Cluster, seen: &ClusterSnapshot, pod: &str) -> u64 {
    pool_of(cluster, seen, pod).and_then(|pool| pool.delay).map_or(0, |delay| delay.as_millis() * 1000)
}

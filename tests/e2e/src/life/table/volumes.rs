//! Operations that give the members larger or smaller volumes.

use std::collections::BTreeMap;
use std::convert::Infallible;

use anyhow::{Context, Result, ensure};
use api::{PoolRole, Size, names};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};

use crate::life::Life;
use crate::life::entry::{Allowance, Effect, Entry, EntryKind, Sign};
use crate::life::expected::{CLUSTER, ExpectedSite};
use crate::wait;

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "grow-volumes",
        kind: EntryKind::Operation,
        may_be_drawn: |expected| wanted_mib(expected.site()).is_ok_and(|size| size < LARGEST_MIB),
        allows: &[],
        shows: &[Sign::Milestone],
        run: |life, _| Box::pin(grow(life)),
    },
    Entry {
        name: "replace-volumes",
        kind: EntryKind::Operation,
        may_be_drawn: |it| {
            it.site().electable() > 2 && wanted_mib(it.site()).is_ok_and(|size| size > SMALLEST_MIB)
        },
        allows: &[Allowance::Switchover, Allowance::Clone],
        shows: &[Sign::PodTerminates, Sign::PodStarts, Sign::Promotion],
        run: |life, _| Box::pin(replace(life)),
    },
];

/// Below this size, the raised WAL settings could take the 60 % at which a replacement is refused.
const SMALLEST_MIB: u64 = 1792;
const LARGEST_MIB: u64 = 4096;

fn parse_mib(quantity: &Value) -> Result<u64> {
    Ok(quantity.as_str().context("the size is missing")?.parse::<Size>()?.as_bytes() >> 20)
}

fn wanted_mib(site: &ExpectedSite) -> Result<u64> {
    parse_mib(&site.manifest["spec"]["storage"]["size"])
}

/// The capacity of each member's volume, in MiB.
async fn capacities(life: &Life<'_>, site: usize) -> Result<BTreeMap<String, u64>> {
    let cluster = life.cluster_at(site);
    let claims = life.world.api::<PersistentVolumeClaim>(&cluster.namespace);
    let mut sizes = BTreeMap::new();
    for member in cluster.snapshot(life.world).await?.pods() {
        let status = json!(claims.get(&names::data_claim(&member.name)).await?.status);
        sizes.insert(member.name.clone(), parse_mib(&status["capacity"]["storage"])?);
    }
    ensure!(!sizes.is_empty(), "no member runs");
    Ok(sizes)
}

async fn grow(life: &Life<'_>) -> Result<Effect> {
    let expected = life.expected();
    let site = expected.active;
    life.edit(&json!({"storage": {"size": Size::from_mebibytes(wanted_mib(expected.site())? + 256)}}))
        .await?;
    life.reach_milestone();
    life.until("each volume has grown", async || {
        // The round's other entry may have lowered the size again.
        let wanted = wanted_mib(&life.expected().sites[site])?;
        let sizes = capacities(life, site).await?;
        wait::when(sizes.values().all(|size| *size >= wanted), || format!("{sizes:?}"))
    })
    .await?;
    Ok(Effect::Taken)
}

async fn replace(life: &Life<'_>) -> Result<Effect> {
    let expected = life.expected();
    let site = expected.active;
    let smaller = wanted_mib(expected.site())? - 64;
    life.edit(&json!({"storage": {"size": Size::from_mebibytes(smaller)}})).await?;
    discard_diverged_wal(life, site).await?;
    let effect = tokio::select! {
        effect = life.operate_at(site, &["replace-volumes", CLUSTER, "--yes"]) => effect?,
        Err(error) = Box::pin(reclone_delayed_standby(life, site)) => return Err(error),
    };
    if effect != Effect::Taken {
        return Ok(effect);
    }
    let sizes = life.retry("the volumes are read", async || capacities(life, site).await).await?;
    if sizes.values().all(|size| *size == smaller) {
        return Ok(Effect::Taken);
    }
    // Only another operation can change the size, or bring back a member with its old volume.
    let round = life.expected().round;
    ensure!(round.entries.len() > 1 && !round.has_fault, "volumes of {smaller} MiB were due: {sizes:?}");
    Ok(Effect::Missed(format!("the other operation has left these sizes: {sizes:?}")))
}

/// Earlier crashes may have left such WAL, for which a replacement or a restore in place would be refused.
pub(super) async fn discard_diverged_wal(life: &Life<'_>, site: usize) -> Result<()> {
    life.until("no member keeps diverged WAL", async || {
        let members = life.object_at(site).await?.status.unwrap_or_default().leader.members;
        let Some(keeper) = members.iter().find(|it| !it.diverged_wal.is_empty()) else { return Ok(Ok(())) };
        let answer = life.plugin_at(site, &["diverged-wal", &keeper.name, "--discard", "--yes"]).await?;
        Ok(Err(format!("{}: {}", keeper.name, answer.stderr)))
    })
    .await
}

/// The request leaves a delayed standby to the user, and waits for that when all others are replaced.
async fn reclone_delayed_standby(life: &Life<'_>, site: usize) -> Result<Infallible> {
    loop {
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        let Ok(seen) = life.cluster_at(site).snapshot(life.world).await else { continue };
        let Some(delayed) = seen.pods().find(|it| it.pool_role == Some(PoolRole::Delayed)) else { continue };
        let wanted = wanted_mib(&life.expected().sites[site])?;
        let mut oversized = capacities(life, site).await.unwrap_or_default();
        oversized.retain(|_, size| *size > wanted);
        if oversized.keys().eq([&delayed.name]) {
            life.operate_at(site, &["reclone", &delayed.name, "--yes"]).await?;
        }
    }
}

//! Operations that end all members, and bring the database back from its volumes or its backups.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::RepositoryStatus;
use api::health::Kind;
use serde_json::{Value, json};

use super::{removal, volumes};
use crate::life::Life;
use crate::life::clients::ledger::show_time;
use crate::life::clients::micros;
use crate::life::dice::Dice;
use crate::life::entry::{Allowance, Effect, Entry, EntryKind, Sign};
use crate::life::expected::{CLUSTER, RowLoss};
use crate::wait;
use crate::world::now;

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "stop-and-start",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[Allowance::Switchover, Allowance::Downtime],
        shows: &[Sign::PodTerminates, Sign::Milestone, Sign::PodStarts, Sign::Promotion],
        run: |life, _| Box::pin(stop_and_start(life)),
    },
    Entry {
        name: "delete-and-apply",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[Allowance::Downtime, Allowance::NewCluster],
        shows: &[Sign::PodTerminates, Sign::PodStarts, Sign::Promotion],
        run: |life, _| Box::pin(delete_and_apply(life)),
    },
    Entry {
        name: "go-back",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: AFTER_RESTORE,
        shows: &[Sign::PodStarts, Sign::Milestone],
        run: |life, dice| Box::pin(go_back_in_time(life, dice)),
    },
    Entry {
        name: "disaster",
        kind: EntryKind::Operation,
        // A site that has lost its volumes joins its group instead, which `site-disaster` covers.
        may_be_drawn: |expected| !expected.has_partner(),
        allows: AFTER_RESTORE,
        shows: &[Sign::PodStarts, Sign::Milestone],
        run: |life, dice| Box::pin(recover_from_disaster(life, dice)),
    },
];

const AFTER_RESTORE: &[Allowance] =
    &[Allowance::Downtime, Allowance::NewCluster, Allowance::Clone, Allowance::LostSlot];

/// The expected manifest keeps its `instances`, as one in Git does while the plugin stops the cluster.
async fn stop_and_start(life: &Life<'_>) -> Result<Effect> {
    let site = life.expected().active;
    let instances = || life.expected().sites[site].instances();
    let stopped = life.operate_at(site, &["stop", CLUSTER]).await?;
    life.reach_milestone();
    let started = life.operate_at(site, &["start", CLUSTER, "--instances", &instances().to_string()]).await?;
    // The round's other entry may have made the start fail, or may have scaled at the same moment.
    life.edit_at(site, &json!({"instances": instances()})).await?;
    Ok(if stopped == Effect::Taken { started } else { stopped })
}

/// The judges then find every row, so the new cluster has adopted the volumes.
async fn delete_and_apply(life: &Life<'_>) -> Result<Effect> {
    let site = life.expected().active;
    removal::delete_cluster(life, site).await?;
    removal::apply_again(life, site, &json!({})).await?;
    Ok(Effect::Taken)
}

/// Follows `docs/go-back-in-time.md`.
async fn go_back_in_time(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let expected = life.expected();
    let site = expected.active;
    let backup = read_backup_status(life).await?;
    let repository = dice.pick(backup.repositories).context("the status lists no repository")?;
    let target = draw_target(life, repository.clone(), &mut dice)?;
    let Some(partner) = expected.partner() else {
        return restore_in_place(life, &repository.name, target, dice.one_in(2)).await;
    };
    let group = format!("round-{}", expected.round.number);
    let restore = json!({
        "repository": repository.name, "clusterUid": backup.cluster_uid, "optional": null,
        "target": {"time": show_time(target)},
    });
    for each in [site, partner] {
        removal::delete_cluster(life, each).await?;
        removal::delete_data(life, each).await?;
    }
    let change = json!({"bootstrap": {"restore": restore}, "site": {"group": group, "createsData": true}});
    removal::apply_again(life, site, &change).await?;
    life.expect(|expected| expected.losses.push(RowLoss { period: target..now(), is_certain: true }));
    removal::apply_again(life, partner, &json!({"site": {"group": group, "createsData": null}})).await?;
    wait_until_restored(life, &backup.cluster_uid).await?;
    life.edit_at(site, &json!({"bootstrap": {"restore": Value::Null}})).await?;
    Ok(Effect::Taken)
}

async fn restore_in_place(life: &Life<'_>, repository: &str, target: u64, rehearses: bool) -> Result<Effect> {
    let site = life.expected().active;
    volumes::discard_diverged_wal(life, site).await?;
    let read = async || life.object_at(site).await;
    let old = life.retry("the cluster is read", read).await?.metadata.uid;
    let time = show_time(target);
    let mut arguments =
        vec!["restore", CLUSTER, "--in-place", "--yes", "--repository", repository, "--to", &time];
    arguments.extend((!rehearses).then_some("--no-rehearsal"));
    let watch_for_milestone = async {
        let is_restored = async || {
            let now = read().await?;
            let has_ended = now.metadata.uid != old && now.status.is_some_and(|it| it.restored.is_some());
            wait::when(has_ended, String::new)
        };
        if wait::until("the restore ends", Duration::MAX, is_restored).await.is_ok() {
            life.reach_milestone();
        }
        std::future::pending().await
    };
    let effect = tokio::select! {
        effect = Box::pin(life.operate(&arguments)) => effect?,
        never = Box::pin(watch_for_milestone) => never,
    };
    let new = life.retry("the cluster is read", read).await?.metadata;
    if new.uid != old {
        ensure!(matches!(effect, Effect::Taken), "the data is deleted, but: {effect:?}");
        let created = micros(&new.creation_timestamp.context("the cluster has no age")?);
        life.expect(|expected| expected.losses.push(RowLoss { period: target..created, is_certain: true }));
    }
    // A GitOps tool would now apply its manifest again, which has the edits of the round's other entry.
    removal::apply_again(life, site, &json!({})).await?;
    Ok(effect)
}

fn draw_target(life: &Life<'_>, mut repository: RepositoryStatus, dice: &mut Dice) -> Result<u64> {
    // A backup of this round can expire all but the last of the earlier ones, and the target with them.
    if life.expected().round.entries.contains(&"backup") {
        let ends = repository.backups.iter().flatten().map(|backup| backup.restorable_from.clone());
        let last = ends.filter(|end| micros(end) < life.clients.archived_until.get()).max();
        repository.restorable_from = repository.restorable_from.max(last);
    }
    life.clients.draw_moment(&repository, dice.below(u64::MAX))
}

/// Nothing of the cluster is left but its backups. The namespace stays, because the clients run there.
async fn recover_from_disaster(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let site = life.expected().active;
    let backup = read_backup_status(life).await?;
    let repository = dice.pick(backup.repositories).context("the status lists no repository")?;
    removal::lose_cluster(life, site).await?;
    removal::delete_data(life, site).await?;
    removal::delete_secrets(life, site).await?;
    let restore =
        json!({"repository": repository.name, "optional": true, "clusterUid": null, "target": null});
    removal::apply_again(life, site, &json!({"bootstrap": {"restore": restore}})).await?;
    let period = life.clients.archived_until.get()..now();
    life.expect(|expected| expected.losses.push(RowLoss { period, is_certain: false }));
    wait_until_restored(life, &backup.cluster_uid).await?;
    Ok(Effect::Taken)
}

async fn read_backup_status(life: &Life<'_>) -> Result<api::BackupStatus> {
    life.retry("the status shows what can be restored", async || {
        let status = life.object_at(life.expected().active).await?.status;
        let backup = status.and_then(|status| status.leader.backup).context("it shows no backups")?;
        ensure!(backup.repositories.iter().all(|it| it.restorable_from.is_some()), "{backup:?}");
        Ok(backup)
    })
    .await
}

/// The end of the restore is the milestone: the first backup and the clones are still to come.
async fn wait_until_restored(life: &Life<'_>, directory: &str) -> Result<()> {
    let has_ended = async || {
        let seen = life.cluster().snapshot(life.world).await?;
        let messages = [Kind::SpecValid, Kind::Ready].map(|it| Some(&seen.condition(it)?.message));
        Ok(seen.status().and_then(|status| status.restored.clone()).ok_or_else(|| format!("{messages:?}")))
    };
    let restored = life.until("the restore ends", has_ended).await?;
    life.reach_milestone();
    ensure!(restored.cluster_uid.as_deref() == Some(directory), "{directory} was due, but: {restored:?}");
    Ok(())
}

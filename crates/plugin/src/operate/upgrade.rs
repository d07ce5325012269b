//! `upgrade`: has the cluster checked for a new major version, asks, and follows the upgrade.
//!
//! The first write has `checkOnly`, so an upgrade that is blocked or declined does not begin later by itself.

mod progress;
mod summary;

use anyhow::{Context, Result, ensure};
use api::major_upgrade::{UpgradeStatus, UpgradeStep};
use api::{PostgresCluster, names};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use self::progress::{Goal, UpgradeWatch};
use super::follow::follow;
use super::{ensure_not_paused, ensure_operated};
use crate::cli::{self, Waiting};
use crate::connection::{Cluster, Connection};
use crate::outcome::Outcome;
use crate::{members, terminal};

pub(crate) async fn begin_or_cancel(connection: &Connection, arguments: &cli::Upgrade) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.operation.cluster).await?;
    let (name, waiting) = (cluster.name(), arguments.operation.waiting);
    let from = running_version(&cluster.object)
        .with_context(|| format!("{name} has no version yet; `kubectl matriarch status {name}` says why"))?;
    let Some(to) = arguments.to else { return cancel(&cluster, from, waiting).await };
    if let Some(begun) = status(&cluster.object).filter(|it| has_begun(it.step)) {
        ensure!(begun.to == to, "{name} is being upgraded to {}; wait until that is done", begun.to);
        return follow_to_end(&cluster, UpgradeWatch::new(Goal::Upgrade, to), waiting).await;
    }
    if to == from && pending_target(&cluster.object).is_none() {
        return terminal::print(&format!("{name} runs PostgreSQL {to} already")).map(|()| Outcome::Success);
    }
    ensure!(
        to > from,
        "{name} runs PostgreSQL {from}; name a higher version, or pass --cancel to stay on it"
    );
    ensure_operated(&cluster.object)?;
    check_and_upgrade(&cluster, arguments, to).await
}

async fn check_and_upgrade(cluster: &Cluster, arguments: &cli::Upgrade, to: i32) -> Result<Outcome> {
    let (name, is_prepared) = (cluster.name(), pending_target(&cluster.object) == Some(to));
    ensure!(
        is_prepared || cluster.object.spec.image.is_none() || arguments.image.is_some(),
        "{name} has spec.image; pass --image with an image of PostgreSQL {to} that has the same extensions"
    );
    if arguments.check || !arguments.operation.waiting.no_wait {
        if !arguments.yes && !is_prepared {
            terminal::confirm(&summary::warn_of_check(&cluster.object), &name)?;
        }
        let outcome = request(cluster, arguments, Goal::Check, to).await?;
        if arguments.check || outcome != Outcome::Success {
            return Ok(outcome);
        }
    }
    if !arguments.yes {
        let answer = terminal::confirm_unless_interrupted(
            summary::warn_of_upgrade(&cluster.object, arguments, to),
            name,
        );
        if !answer.await.context("the upgrade has not begun, and --cancel ends its check")? {
            return Ok(Outcome::Interrupted);
        }
    }
    request(cluster, arguments, Goal::Upgrade, to).await
}

async fn request(cluster: &Cluster, arguments: &cli::Upgrade, goal: Goal, to: i32) -> Result<Outcome> {
    let mut patch = spec_patch(arguments, goal, to);
    let attempt = jiff::Timestamp::now().to_string();
    let generation = cluster.object.metadata.generation.map(|it| (it + 1).to_string());
    patch["metadata"] = json!({"annotations": {
        names::labels::UPGRADE_ATTEMPT: attempt,
        names::labels::UPGRADE_GENERATION: generation,
    }});
    cluster.patch(patch).await?;
    let watch = UpgradeWatch::new(goal, to).ignoring_result_in(&cluster.object);
    follow_to_end(cluster, watch, arguments.operation.waiting).await
}

/// Each command writes all acceptances of a risk, so that none is left over from an earlier one.
fn spec_patch(arguments: &cli::Upgrade, goal: Goal, to: i32) -> Value {
    let mut spec = json!({"version": to, "update": {"major": {
        "to": to,
        "checkOnly": goal == Goal::Check,
        "withoutBackup": arguments.without_backup,
        "acceptCollationChange": arguments.accept_collation_change,
        "trustRoles": arguments.trust_roles,
    }}});
    if let Some(max_pause) = arguments.max_pause {
        spec["update"]["major"]["maxPause"] = json!(max_pause);
    }
    if let Some(image) = &arguments.image {
        spec["image"] = json!(image);
    }
    json!({"spec": spec})
}

async fn follow_to_end(cluster: &Cluster, mut watch: UpgradeWatch, waiting: Waiting) -> Result<Outcome> {
    let mut last = cluster.object.clone();
    let outcome = follow(watch.goal.name(), waiting, async || {
        last = cluster.reread().await?;
        Ok(watch.progress(&last))
    })
    .await?;
    if !waiting.no_wait && matches!(outcome, Outcome::Success | Outcome::NeedsAttention) {
        for line in summary::details(&last) {
            terminal::print(&format!("  - {}", terminal::plain(&line)))?;
        }
    }
    Ok(outcome)
}

async fn cancel(cluster: &Cluster, from: i32, waiting: Waiting) -> Result<Outcome> {
    ensure_not_paused(&cluster.object)?;
    ensure!(
        pending_target(&cluster.object).is_some(),
        "{} runs PostgreSQL {from}, and has no upgrade that could be cancelled; only a restore leads to an older version",
        cluster.name()
    );
    let mut spec = json!({"version": from, "update": {"major": null}});
    if cluster.object.spec.image.is_some() {
        spec["image"] = json!(former_image(cluster).await?);
    }
    let metadata = json!({"annotations": {names::labels::UPGRADE_GENERATION: null}});
    cluster.patch(json!({"metadata": metadata, "spec": spec})).await?;
    follow("the cancellation", waiting, async || {
        Ok(progress::of_cancellation(&cluster.reread().await?, from))
    })
    .await
}

/// What `spec.image` was before the pending upgrade. `None` if the members run the operator's image.
pub(super) async fn former_image(cluster: &Cluster) -> Result<Option<String>> {
    let pods = cluster.pods().await?;
    let mut of_default_pool =
        pods.iter().filter(|it| members::pool_role(&cluster.object, &it.name_any()).is_none());
    let image = of_default_pool.find_map(|pod| members::image(pod, names::CONTAINER)).context(
        "no pod shows the image from before the upgrade; set spec.version and spec.image back yourself",
    )?;
    let default = cluster.object.status.as_ref().and_then(|it| it.operator.pinned.as_ref()?.image.as_deref());
    Ok((default != Some(image)).then(|| image.to_owned()))
}

/// The version in the spec, while the data has an older one.
pub(super) fn pending_target(cluster: &PostgresCluster) -> Option<i32> {
    let running = running_version(cluster)?;
    cluster.spec.version.filter(|wanted| *wanted > running)
}

fn running_version(cluster: &PostgresCluster) -> Option<i32> {
    Some(cluster.status.as_ref()?.operator.pinned.as_ref()?.version)
}

fn status(cluster: &PostgresCluster) -> Option<&UpgradeStatus> {
    cluster.status.as_ref()?.operator.upgrade.as_ref()
}

fn has_begun(step: UpgradeStep) -> bool {
    matches!(step, UpgradeStep::Converting | UpgradeStep::Starting | UpgradeStep::Finishing)
}

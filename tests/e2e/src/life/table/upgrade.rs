//! The upgrade to a new major version, by an edit of the manifest.

use std::time::Duration;

use anyhow::{Result, bail};
use api::major_upgrade::{ObstacleCode, UpgradeStatus, UpgradeStep};
use api::names::labels;
use serde_json::json;

use super::removal;
use crate::life::Life;
use crate::life::dice::Dice;
use crate::life::entry::{Allowance, Effect, Entry, EntryKind, Sign};
use crate::scenarios::major_upgrade::forget_column_versions;
use crate::world::now;

pub(super) const ENTRIES: &[Entry] = &[Entry {
    name: "major-upgrade",
    kind: EntryKind::Operation,
    may_be_drawn: |expected| expected.spec()["version"] != NEW_VERSION,
    allows: &[Allowance::Switchover, Allowance::Downtime],
    shows: &[Sign::Milestone],
    run: |life, dice| Box::pin(upgrade(life, dice)),
}];

const NEW_VERSION: i32 = 18;
/// For a moment after a new attempt is requested, the status still shows the failure of the last one.
const STATUS_DELAY: Duration = Duration::from_secs(15);

async fn upgrade(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let expected = life.expected();
    let site = expected.active;
    let cluster = life.cluster();
    if expected.round.entries.len() > 1 {
        // A change of primary loses the slot until the standbys have copied it anew.
        life.allow(Allowance::LostSlot);
    }
    life.retry("the tables suit the new image", async || forget_column_versions(life.world, &cluster).await)
        .await?;
    let major = json!({"to": NEW_VERSION, "maxPause": "120s"});
    life.edit_at(site, &json!({"version": NEW_VERSION, "update": {"major": major}})).await?;
    let milestone = dice.pick([UpgradeStep::Checking, UpgradeStep::Converting, UpgradeStep::Starting]);
    let mut outcome = follow_attempt(life, site, milestone).await?;
    // The round's other entry may spoil one attempt, and the manual then asks for another.
    if let Err(failure) = &outcome
        && expected.round.entries.len() > 1
    {
        life.say(format!("the first attempt has failed: {failure}"));
        let again = json!({"metadata": {"annotations": {labels::UPGRADE_ATTEMPT: now().to_string()}}});
        life.retry("another attempt is requested", async || cluster.patch(life.world, &again).await).await?;
        tokio::time::sleep(STATUS_DELAY).await;
        outcome = follow_attempt(life, site, milestone).await?;
    }
    if let Err(failure) = outcome {
        bail!("the upgrade has failed: {failure}");
    }
    if let Some(partner) = expected.partner() {
        // This site may become the standby site, which refuses the field.
        life.edit_at(site, &json!({"update": null})).await?;
        removal::delete_cluster(life, partner).await?;
        removal::delete_data(life, partner).await?;
        removal::apply_again(life, partner, &json!({"version": NEW_VERSION})).await?;
    }
    Ok(Effect::Taken)
}

/// Waits until the cluster has the new version, or says why the attempt has failed.
async fn follow_attempt(
    life: &Life<'_>,
    site: usize,
    milestone: Option<UpgradeStep>,
) -> Result<Result<(), String>> {
    life.until("the upgrade ends", async || {
        let status = life.object_at(site).await?.status.unwrap_or_default();
        let step = status.operator.upgrade.as_ref().map(|upgrade| upgrade.step);
        if step == milestone {
            life.reach_milestone();
        }
        let is_converted = status.operator.pinned.is_some_and(|pinned| pinned.version == NEW_VERSION);
        Ok(match status.operator.upgrade {
            None | Some(UpgradeStatus { step: UpgradeStep::Done, .. }) if is_converted => Ok(Ok(())),
            None => Err("the status shows no upgrade".to_owned()),
            Some(upgrade) if has_failed(&upgrade) => Ok(Err(upgrade.failure.unwrap_or(upgrade.message))),
            Some(upgrade) => Err(format!("{:?}: {} {:?}", upgrade.step, upgrade.message, upgrade.obstacles)),
        })
    })
    .await
}

fn has_failed(upgrade: &UpgradeStatus) -> bool {
    upgrade.step == UpgradeStep::Failed
        || upgrade.obstacles.iter().any(|it| it.code == ObstacleCode::AttemptFailed)
}

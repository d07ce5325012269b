//! Entries that need two sites. They follow `docs/standby-sites.md`.

use anyhow::{Context, Result, ensure};
use api::requests::{Request as _, RequestState};
use api::site::{SiteRole, SiteState, SiteSwitchover};
use serde_json::json;

use super::removal;
use crate::faults::Fault;
use crate::life::Life;
use crate::life::dice::Dice;
use crate::life::entry::{Allowance, Effect, Entry, EntryKind, Sign};
use crate::life::expected::{CLUSTER, Expected, RowLoss};
use crate::wait;
use crate::world::now;

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "site-switchover",
        kind: EntryKind::Operation,
        may_be_drawn: Expected::has_partner,
        allows: &[Allowance::Downtime],
        shows: &[Sign::Milestone],
        run: |life, _| Box::pin(switch_sites(life)),
    },
    Entry {
        name: "site-disaster",
        kind: EntryKind::Operation,
        may_be_drawn: Expected::has_partner,
        allows: &[Allowance::Downtime, Allowance::NewCluster, Allowance::Clone],
        shows: &[Sign::Milestone],
        run: |life, dice| Box::pin(promote_after_disaster(life, dice)),
    },
    Entry {
        name: "partner-crashes",
        kind: EntryKind::Fault,
        may_be_drawn: Expected::has_partner,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(crash_at_partner(life, dice)),
    },
];

/// What has become of the site that a promotion replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SiteFate {
    /// It only seemed dead, and accepts writes until it reads of the promotion.
    Running,
    /// It returns with its volumes, which have commits that no repository has.
    Down,
    /// It returns empty.
    Destroyed,
}

fn note_takeover(life: &Life<'_>, site: usize) {
    life.say(format!("{} is the active site", life.cluster_at(site).namespace));
    life.expect(|expected| {
        expected.active = site;
        // The last edit may have been one of the other site alone.
        expected.undo = None;
    });
}

async fn wait_for_role(life: &Life<'_>, site: usize, role: SiteRole) -> Result<()> {
    life.until(&format!("{} is {role:?}", life.cluster_at(site).namespace), async || {
        let object = life.object_at(site).await?;
        let status = object.site_status().context("the status has no site")?;
        wait::when(status.role == role, || format!("{:?}, {:?}", status.role, status.state))
    })
    .await
}

/// The milestone is the step that nothing undoes: the old site has become the standby site.
async fn switch_sites(life: &Life<'_>) -> Result<Effect> {
    let expected = life.expected();
    let old = expected.active;
    let new = expected.partner().context("there is no partner")?;
    let watch_for_milestone = async {
        if wait_for_role(life, old, SiteRole::Standby).await.is_ok() {
            life.reach_milestone();
        }
        std::future::pending().await
    };
    let effect = tokio::select! {
        effect = life.operate_at(old, &["site", "switchover", CLUSTER]) => effect?,
        never = Box::pin(watch_for_milestone) => never,
    };
    if effect != Effect::Taken && !has_handed_over(life, old).await? {
        return Ok(effect);
    }
    wait_for_role(life, new, SiteRole::Active).await?;
    note_takeover(life, new);
    Ok(effect)
}

/// A switchover can go on after its command has failed, for example because the cluster was deleted.
async fn has_handed_over(life: &Life<'_>, site: usize) -> Result<bool> {
    life.until("the switchover has an outcome", async || {
        let object = life.object_at(site).await?;
        let status = object.site_status().context("the status has no site")?;
        let request = SiteSwitchover::status(&object).map(|request| request.state);
        let has_ended = SiteSwitchover::text(&object).is_none()
            || matches!(request, Some(RequestState::Done | RequestState::Refused));
        Ok(match status.role {
            SiteRole::Standby => Ok(true),
            SiteRole::Active if has_ended && status.state == SiteState::Current => Ok(false),
            role => Err(format!("{role:?}, {:?}, the request is {request:?}", status.state)),
        })
    })
    .await
}

/// The milestone is either the start of the promotion, or the return of the old site.
async fn promote_after_disaster(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let expected = life.expected();
    let old = expected.active;
    let new = expected.partner().context("there is no partner")?;
    let fates = [SiteFate::Running, SiteFate::Down, SiteFate::Down, SiteFate::Destroyed];
    let fate = dice.pick(fates).context("there is no fate")?;
    life.say(format!("the active site is {fate:?}"));
    if fate != SiteFate::Running {
        removal::lose_cluster(life, old).await?;
    }
    let mut last_write = now();
    if dice.one_in(2) {
        life.reach_milestone();
    }
    let promote = ["site", "promote", CLUSTER, "--allow-data-loss", "--stop-partner", "--yes"];
    let effect = life.operate_at(new, &promote).await?;
    // The round's other entry may make the command fail, but the partner must take over all the same.
    ensure!(effect == Effect::Taken || expected.round.entries.len() > 1, "the promotion ends as {effect:?}");
    life.say(format!("the promotion: {effect:?}"));
    wait_for_role(life, new, SiteRole::Active).await?;
    note_takeover(life, new);
    if fate == SiteFate::Destroyed {
        removal::delete_data(life, old).await?;
    }
    if fate != SiteFate::Running {
        removal::apply_again(life, old, &json!({})).await?;
    }
    life.reach_milestone();
    wait_for_role(life, old, SiteRole::Standby).await?;
    // A site that runs, or that returns while no repository answers, accepts writes until it gets the news.
    let misses_news = expected.round.entries.iter().any(|name| super::outages::HIDE_STORES.contains(name));
    if fate == SiteFate::Running || (fate == SiteFate::Down && misses_news) {
        last_write = now();
    }
    let period = life.clients.archived_until.get()..last_write;
    life.expect(|expected| expected.losses.push(RowLoss { period, is_certain: false }));
    Ok(Effect::Taken)
}

async fn crash_at_partner(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let cluster = life.cluster_at(life.expected().partner().context("there is no partner")?);
    let seen = cluster.snapshot(life.world).await?;
    let fault =
        dice.pick([Fault::Postmaster, Fault::Container, Fault::Delete]).context("there is no fault")?;
    let victim = dice.pick(seen.pods().filter(|pod| pod.container.is_some()));
    Ok(super::crashes::hit_in(life, &cluster, fault, victim).await)
}

//! The leader's check: looks for obstacles again and again, and offers an attempt when there is none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::major_upgrade::{UpgradeObstacle, UpgradeReport, UpgradeSettings};
use api::{MemberSettings, RefusalCode};
use ha::{AttemptStep, Names, StoppedRun, UpgradeOffer};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use postgres::settings::{GateState, ServerSettings, UserParameters};
use postgres::upgrade::{CodeTrust, Converter, PoolParameters, Trial};
use tokio::time::{Instant, timeout};

use super::{UpgradeContext, UpgradeState, millis, obstacles, timed};
use crate::acts::stop::checkpoints::{ForgetProgress, write_paced, write_until_short};
use crate::backups;
use crate::configuration::server_settings::ConfigInputs;
use crate::member::Member;

/// How often the obstacles that need no trial are looked for. The operator's consent lasts as long.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);
const TRIAL_INTERVAL: Duration = Duration::from_secs(3600);
/// An attempt does not rely on an older trial.
const FRESH_TRIAL: Duration = Duration::from_secs(300);
/// A trial that found obstacles is first repeated after this time, because a user may be removing them.
const FAILED_TRIAL_INTERVAL: Duration = Duration::from_secs(35);
/// Such repetitions pause at least this many times as long as they work.
const REST_FACTOR: u32 = 4;
/// The check begins right after a roll-out, when a member may need a moment to stream again.
const MEMBER_GRACE: Duration = Duration::from_secs(10);

struct LastTrial {
    settings: Arc<MemberSettings>,
    /// The time until the next trial, if there are obstacles.
    rest: Duration,
    ended: Instant,
    estimate: Option<Duration>,
    catalog_bytes: Option<u64>,
    obstacles: Vec<UpgradeObstacle>,
}

impl LastTrial {
    fn is_current(&self, settings: &MemberSettings, may_begin: bool) -> bool {
        let lasts = match (self.obstacles.is_empty(), may_begin) {
            (false, _) => self.rest,
            (true, true) => FRESH_TRIAL,
            (true, false) => TRIAL_INTERVAL,
        };
        self.settings.postgres == settings.postgres
            && parameters_by_pool(&self.settings).eq(parameters_by_pool(settings))
            && self.ended.elapsed() < lasts
    }
}

fn parameters_by_pool(
    settings: &MemberSettings,
) -> impl Iterator<Item = (&String, &BTreeMap<String, String>)> {
    settings
        .pools
        .iter()
        .map(|(name, pool)| (name, &pool.parameters))
        .filter(|(_, values)| !values.is_empty())
}

fn pools_to_try(settings: &MemberSettings) -> anyhow::Result<Vec<PoolParameters>> {
    let pools = parameters_by_pool(settings).map(|(name, values)| {
        let parameters = UserParameters::new(values.clone(), Vec::<String>::new())
            .with_context(|| format!("the parameters of the pool {name} are refused"))?;
        Ok(PoolParameters { name: name.clone(), parameters })
    });
    pools.collect()
}

/// Doubles the `previous` rest while the kinds of obstacles stay the same.
fn rest_after(
    took: Duration,
    found: &[UpgradeObstacle],
    previous: Option<(&[UpgradeObstacle], Duration)>,
) -> Duration {
    let doubled = previous
        .filter(|(before, _)| before.iter().map(|it| it.code).eq(found.iter().map(|it| it.code)))
        .map_or(Duration::ZERO, |(_, rest)| rest * 2);
    (took * REST_FACTOR).max(doubled).clamp(FAILED_TRIAL_INTERVAL, TRIAL_INTERVAL)
}

/// Runs until it is cancelled, or the settings no longer have this digest.
pub(super) async fn check_repeatedly(context: &UpgradeContext, digest: &str) -> anyhow::Result<()> {
    let shared = &context.upgrade;
    shared.update(|state| {
        state.report = UpgradeReport { digest: digest.to_owned(), ..UpgradeReport::default() }
    });
    let mut trial: Option<LastTrial> = None;
    loop {
        let settings = context.settings()?;
        let wanted = settings
            .upgrade
            .as_ref()
            .filter(|it| it.digest == digest)
            .context("the settings have changed")?;
        let previous = trial.take_if(|last| {
            let is_blocked = !shared.get().report.obstacles.is_empty();
            !last.is_current(&settings, wanted.may_begin && !is_blocked)
        });
        let is_new = trial.is_none();
        if is_new {
            wait_for_members(context).await;
            if obstacles::of_own_images(context, wanted).is_empty() {
                trial =
                    Some(timed("trial", judge_trial(context, &settings, wanted, previous.as_ref())).await);
            }
        }
        if Box::pin(report_obstacles(context, wanted, trial.as_ref(), is_new)).await && wanted.may_begin {
            if !trial.as_ref().is_some_and(|last| last.is_current(&settings, true)) {
                continue;
            }
            Box::pin(offer_attempt(context, wanted, trial.as_ref())).await?;
        }
        timeout(CHECK_INTERVAL, wait_for_change(context, wanted.may_begin)).await.ok();
        shared.update(UpgradeState::withdraw_offer);
    }
}

async fn wait_for_members(context: &UpgradeContext) {
    let are_ready =
        |state: &UpgradeState| state.member_obstacles.is_empty() && matches!(state.next_major, Some(Ok(_)));
    timeout(MEMBER_GRACE, context.upgrade.wait_until(are_ready)).await.ok();
}

async fn wait_for_change(member: &Member, may_begin: bool) {
    let mut config = member.cluster_config.subscribe();
    let differs =
        |settings: &MemberSettings| settings.upgrade.as_ref().is_some_and(|it| it.may_begin != may_begin);
    config.wait_for(|known| known.settings.as_deref().is_some_and(differs)).await.ok();
}

async fn judge_trial(
    context: &UpgradeContext,
    settings: &Arc<MemberSettings>,
    wanted: &UpgradeSettings,
    previous: Option<&LastTrial>,
) -> LastTrial {
    let began = Instant::now();
    let (estimate, catalog_bytes, obstacles) = match Box::pin(run_trial(context)).await {
        Ok(trial) => {
            (obstacles::estimate_pause(&trial), trial.catalog_bytes, obstacles::of_trial(&trial, wanted))
        }
        Err(error) => (None, None, vec![obstacles::of_error(&error)]),
    };
    LastTrial {
        settings: Arc::clone(settings),
        rest: rest_after(began.elapsed(), &obstacles, previous.map(|it| (it.obstacles.as_slice(), it.rest))),
        ended: Instant::now(),
        estimate,
        catalog_bytes,
        obstacles,
    }
}

async fn run_trial(context: &UpgradeContext) -> anyhow::Result<Trial> {
    let (server, shared) = (&context.server, &context.upgrade);
    let _directory = shared.directory.lock().await;
    shared.results.lock().prepared = None;
    ensure!(!shared.read_marker(&server.layout).await?, "the files of the last attempt are not removed yet");
    let (old, settings) = (server.binaries()?, server_settings(context)?);
    let trust = code_trust(context)?;
    let new = shared.next.open(&old, &server.postmaster, &server.layout, &trust).await?;
    let programs = Converter { layout: &server.layout, old: &old, new: &new, settings: &settings, trust };
    let pools = pools_to_try(context.settings()?.as_ref())?;
    let trial = Box::pin(programs.trial(&pools)).await?;
    shared.results.lock().prepared.clone_from(&trial.prepared);
    Ok(trial)
}

/// The new version starts with the spec's values, even if the old one has refused them.
/// The gate is open, so that the new version has to accept the user's `hba` lines.
pub(super) fn server_settings(member: &Member) -> anyhow::Result<ServerSettings> {
    let wanted = &member.settings()?.postgres;
    // The new version would then fall back on values that no trial has seen.
    ensure!(
        member.parameters.refusal_code(wanted) != Some(RefusalCode::HbaSecret),
        "spec.postgres.hbaSecret is refused; correct what the condition SpecValid names"
    );
    let inputs = ConfigInputs::adopted(&member.input_sources()?, wanted.clone());
    member.configuration_with(&inputs, None, &Names::Placeholder, GateState::Open)
}

pub(super) fn code_trust(member: &Member) -> anyhow::Result<CodeTrust> {
    let settings = member.settings()?;
    let wanted = settings.upgrade.as_ref().context("the upgrade was cancelled")?;
    Ok(CodeTrust { roles: wanted.trust_roles.clone() })
}

/// Returns whether there is no obstacle. `is_new` means that the trial has not been reported before.
async fn report_obstacles(
    context: &UpgradeContext,
    wanted: &UpgradeSettings,
    trial: Option<&LastTrial>,
    is_new: bool,
) -> bool {
    let mut found = trial.map_or_default(|trial| trial.obstacles.clone());
    let is_up_to_date = is_new || found.is_empty();
    found.extend(obstacles::of_replication(context).await);
    found.extend(backups::major_upgrade::obstacles(&context.backups, wanted.may_begin).await);
    if let Some(trial) = trial {
        wait_for_members(context).await;
        // A trial that has not measured the catalog has an obstacle of its own.
        found.extend(obstacles::of_volumes(context, trial.catalog_bytes.unwrap_or(0)));
    }
    found.extend(obstacles::of_own_images(context, wanted));
    found.extend(context.upgrade.get().member_obstacles);
    let is_clear = found.is_empty();
    if is_clear && trial.is_none() {
        // `next` has just become usable, and nothing is known until the trial has run.
        return true;
    }
    context.upgrade.update(|UpgradeState { report, .. }| {
        let has_changed = report.obstacles != found;
        if has_changed {
            tracing::info!(obstacles = ?found, "the obstacles to the major upgrade have changed");
        }
        // Each new time is a write of the status, which only a user who removes obstacles waits for.
        if is_up_to_date && (is_new || has_changed || !is_clear) {
            report.checked_at = Some(Time(jiff::Timestamp::now()));
        }
        (report.obstacles, report.estimated_pause_ms) = (found, trial.and_then(|it| it.estimate).map(millis));
    });
    is_clear
}

/// Has all members write checkpoints, and asks for the operator's consent.
async fn offer_attempt(
    context: &UpgradeContext,
    wanted: &UpgradeSettings,
    trial: Option<&LastTrial>,
) -> anyhow::Result<()> {
    let shared = &context.upgrade;
    let system =
        shared.results.lock().prepared.as_ref().context("the trial's directory is gone")?.system_identifier;
    if shared.get().checkpointed_for != Some(system) {
        write_checkpoints(context, system).await;
        // A standby also answers if its checkpoint fails or stalls. One that is lost becomes an obstacle.
        let have_answered = |state: &UpgradeState| {
            state.checkpointed_for == Some(system) || !state.member_obstacles.is_empty()
        };
        shared.wait_until(have_answered).await;
        if !Box::pin(report_obstacles(context, wanted, trial, false)).await {
            return Ok(());
        }
    }
    let boot = context.server.postmaster.boot();
    let upgrade = ha::Upgrade {
        major: u16::try_from(wanted.to)?,
        system_identifier: system,
        max_pause_millis: wanted.max_pause_ms,
        run: context.server.facts.get().primary_started.map(|started| StoppedRun { boot, started }),
    };
    tracing::info!(to = wanted.to, "the major upgrade waits for the operator's consent");
    shared.update(|state| {
        state.offer = Some(UpgradeOffer { digest: wanted.digest.clone(), upgrade });
        state.report.request = Some(format!("{:016x}", rand::random::<u64>()));
    });
    Ok(())
}

pub(super) async fn write_checkpoints(context: &UpgradeContext, system: u64) {
    let _progress = ForgetProgress(context);
    let write = async {
        if context.server.facts.get().primary_started.is_some() {
            Box::pin(write_paced(context)).await?;
        }
        write_until_short(context).await
    };
    if let Err(error) = timed("checkpoints", write).await {
        tracing::warn!(
            error = telemetry::report(&error),
            "no checkpoint before the upgrade: the pause may be longer"
        );
    }
    context.upgrade.announce(system, AttemptStep::Checkpointed);
}

#[cfg(test)]
mod tests {
    use api::major_upgrade::ObstacleCode;

    use super::*;

    #[test]
    fn the_same_obstacles_double_the_rest_up_to_an_hour() {
        let found = [UpgradeObstacle::new(ObstacleCode::PauseTooLong, "31s")];
        let rest = |code, seconds| {
            let before = [UpgradeObstacle::new(code, "30s")];
            rest_after(Duration::ZERO, &found, Some((before.as_slice(), Duration::from_secs(seconds))))
                .as_secs()
        };
        assert_eq!(rest(ObstacleCode::PauseTooLong, 35), 70);
        assert_eq!(rest(ObstacleCode::PauseTooLong, 2240), 3600);
        assert_eq!(rest(ObstacleCode::Tablespace, 2240), 35);
    }
}

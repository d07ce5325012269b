//! Lets the partner catch up while the leader still serves, so that the pause of a switchover is short.
//!
//! The stopped leader needs every repository. So each must prove that it works just before the stop, or
//! clients would wait for a switchover that is then given up.

use std::sync::Arc;
use std::time::Duration;

use api::Repository;
use api::site::SiteState;
use ha::site::{Preparation, SiteRefusal};
use ha::{Instant, Lsn};
use postgres::failover::promote::switch_segment;
use postgres::wal::SegmentSize;
use tokio::time::{sleep, timeout};

use super::last_wal::written_repositories;
use super::status::{WAY_OUT, find_shared_name};
use super::{SiteConfig, SiteContext, report};
use crate::acts::stop::checkpoints::{ForgetProgress, write_paced, write_until_short};
use crate::clock;

const TICK: Duration = Duration::from_millis(100);
/// The reports that follow an earlier switchover or failover need this long.
const READY_PATIENCE: Duration = Duration::from_secs(45);
/// A store that was repaired just before the request shows that within this time.
const STORE_PATIENCE: Duration = Duration::from_secs(15);
/// A second cluster under the partner's name reports again within this time, unless it is gone.
const NAMESAKE_PATIENCE: Duration = Duration::from_secs(25);
/// The status gets this long to show the cause of a refusal, because the answer to the request quotes it.
const STATUS_DELAY: Duration = Duration::from_secs(2);
const SWITCH_INTERVAL: Duration = Duration::from_secs(10);
const MAX_SWITCHES: u32 = 30;

pub(super) async fn prepare_when_asked(context: Arc<SiteContext>, config: Arc<SiteConfig>) {
    let mut duties = context.site.duties.subscribe();
    loop {
        let Some(epoch) = duties
            .wait_for(|it| it.orders.prepares_switchover.is_some())
            .await
            .ok()
            .and_then(|it| it.orders.prepares_switchover)
        else {
            return;
        };
        let mut records = context.record.subscribe();
        let epoch_ends = async {
            records.wait_for(|it| it.record().is_some_and(|record| record.epoch != epoch)).await.is_ok()
        };
        let outcome = tokio::select! {
            outcome = Box::pin(prepare(&context, &config)) => outcome,
            _ = epoch_ends => Ok(Preparation::Refused(SiteRefusal::Withdrawn)),
        };
        let outcome = outcome.unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "the switchover to the partner site cannot begin");
            Preparation::Refused(SiteRefusal::NotCurrent)
        });
        context.site.update(|facts| facts.preparation = Some((epoch, outcome)));
        // An outcome that the leader could not use at once says nothing about the partner any more.
        let _ = timeout(SWITCH_INTERVAL, duties.wait_for(|it| it.orders.prepares_switchover != Some(epoch)))
            .await;
        context.site.update(|facts| facts.preparation = None);
    }
}

async fn prepare(context: &SiteContext, config: &SiteConfig) -> anyhow::Result<Preparation> {
    context.site.update(|facts| facts.group.refusal = None);
    let repositories = written_repositories(context)?;
    let checks =
        SwitchoverChecks { context, config, repositories, size: context.server.segment_size().await? };
    if let Err(hindrance) = checks.await_readiness().await {
        return Ok(refuse(context, SiteRefusal::NotCurrent, hindrance.cause).await);
    }
    let _progress = ForgetProgress(context);
    write_paced(context).await?;
    let mut cause = None;
    for _ in 0..MAX_SWITCHES {
        write_until_short(context).await?;
        let began = clock::now();
        let end = switch_segment(&*context.server.session().await?).await?;
        while clock::now().since(began) < SWITCH_INTERVAL {
            match checks.check_switch(began, end) {
                Ok(partner) => return Ok(Preparation::Ready { partner }),
                Err(hindrance) => cause = hindrance.cause,
            }
            sleep(TICK).await;
        }
        if let Err(hindrance) = checks.await_readiness().await {
            return Ok(refuse(context, SiteRefusal::NotCurrent, hindrance.cause).await);
        }
    }
    let refusal = if cause.is_some() { SiteRefusal::NotCurrent } else { SiteRefusal::TooSlow };
    Ok(refuse(context, refusal, cause).await)
}

async fn refuse(context: &SiteContext, refusal: SiteRefusal, cause: Option<String>) -> Preparation {
    context.site.update(|facts| facts.group.refusal = cause.map(|cause| (clock::now(), cause)));
    sleep(STATUS_DELAY).await;
    Preparation::Refused(refusal)
}

/// Why the leader must not stop now.
struct SwitchoverHindrance {
    /// `None` if the status names the cause anyway.
    cause: Option<String>,
    /// How long the request waits for the hindrance to pass.
    patience: Duration,
}

impl SwitchoverHindrance {
    const NOT_CURRENT: Self = Self { cause: None, patience: READY_PATIENCE };

    fn because(cause: String) -> Self {
        Self { cause: Some(cause), patience: READY_PATIENCE }
    }

    fn of_repository(name: &str, fault: &str) -> Self {
        Self::because(format!("the repository {name} {fault}; {WAY_OUT}"))
    }
}

struct SwitchoverChecks<'a> {
    context: &'a SiteContext,
    config: &'a SiteConfig,
    /// All that get the last WAL, also those that the partner does not read.
    repositories: Vec<Repository>,
    size: SegmentSize,
}

impl SwitchoverChecks<'_> {
    async fn await_readiness(&self) -> Result<(), SwitchoverHindrance> {
        let began = clock::now();
        loop {
            match self.check_readiness() {
                Err(hindrance) if clock::now().since(began) < hindrance.patience => sleep(TICK).await,
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Returns the partner's UID if it is current, and no repository is known to fail.
    fn check_readiness(&self) -> Result<String, SwitchoverHindrance> {
        let partner = self.only_partner()?;
        match report::describe(self.context, self.config).map(|status| status.state) {
            Some(SiteState::Current) => {}
            Some(SiteState::StoreFails) => {
                return Err(SwitchoverHindrance { cause: None, patience: STORE_PATIENCE });
            }
            _ => return Err(SwitchoverHindrance::NOT_CURRENT),
        }
        let archiving = &self.context.backups.archiving;
        for Repository { name, .. } in &self.repositories {
            if !archiving.is_connected(name) {
                return Err(SwitchoverHindrance::of_repository(name, "accepts no WAL"));
            }
            if archiving.gaps().contains_key(name) {
                return Err(SwitchoverHindrance::of_repository(name, "has a gap until its next backup"));
            }
        }
        Ok(partner)
    }

    /// Returns the partner's UID, unless a second cluster of its name could get the database instead.
    fn only_partner(&self) -> Result<String, SwitchoverHindrance> {
        let record = self.context.protocol.last_known_record().ok_or(SwitchoverHindrance::NOT_CURRENT)?;
        let facts = self.context.site.facts.borrow();
        if let Some(conflict) = find_shared_name(&facts.group, &record) {
            return Err(SwitchoverHindrance { cause: Some(conflict), patience: Duration::ZERO });
        }
        let partner = &facts.group.partner(&record).ok_or(SwitchoverHindrance::NOT_CURRENT)?.standing;
        // A new leader has not watched the reports for long enough to know of a conflict.
        let has_namesake = facts.group.listings().any(|(_, listing)| {
            listing.others(&record).any(|(folder, other)| {
                other.standing.site == partner.site
                    && other.standing.cluster_uid != partner.cluster_uid
                    && listing.is_fresh(folder, &record.cluster_uid, NAMESAKE_PATIENCE)
            })
        });
        if has_namesake {
            let cause = format!("two clusters have just reported as the site {}", partner.site);
            return Err(SwitchoverHindrance::because(cause));
        }
        Ok(partner.cluster_uid.clone())
    }

    /// Returns the partner's UID once the switch of segments at `end` has gone all the way through every
    /// repository: it has the segment, a report of ours since `began`, and the partner's report of replay.
    fn check_switch(&self, began: Instant, end: Lsn) -> Result<String, SwitchoverHindrance> {
        let partner = self.check_readiness()?;
        let wanted = self.size.segment(Lsn(end.0.saturating_sub(1)));
        for Repository { name, .. } in &self.repositories {
            let last = self.context.backups.archiving.last_segment(name);
            if last.and_then(|it| self.size.parse_file_name(&it)).is_none_or(|(_, last)| last < wanted) {
                return Err(SwitchoverHindrance::of_repository(name, "does not keep up with the WAL"));
            }
        }
        let record = self.context.protocol.last_known_record().ok_or(SwitchoverHindrance::NOT_CURRENT)?;
        let facts = self.context.site.facts.borrow();
        let group = &facts.group;
        if group.partner(&record).is_none_or(|it| it.position < Some(end)) {
            return Err(SwitchoverHindrance::NOT_CURRENT);
        }
        for (name, store) in &group.stores {
            let listing = store.listing.as_ref().filter(|it| it.began >= began);
            let report = listing.and_then(|it| it.report_of(&group.partner_name, &record));
            if store.reported_at < Some(began) || report.is_none_or(|it| it.position < Some(end)) {
                return Err(SwitchoverHindrance::of_repository(name, "does not pass on the reports in time"));
            }
        }
        Ok(partner)
    }
}

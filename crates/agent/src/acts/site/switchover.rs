//! Lets the partner catch up while the leader still serves, so that the pause of a switchover is short.

use std::sync::Arc;
use std::time::Duration;

use api::site::SiteState;
use ha::Lsn;
use ha::site::{Preparation, SiteRefusal};
use postgres::failover::promote::switch_segment;
use tokio::time::{sleep, timeout};

use super::{SiteConfig, report};
use crate::acts::context::Context;
use crate::acts::stop::checkpoints::{ForgetProgress, write_paced, write_until_short};

const TICK: Duration = Duration::from_millis(100);
/// The reports that follow an earlier switchover or failover need this long.
const READY_PATIENCE: Duration = Duration::from_secs(45);
const SWITCH_INTERVAL: Duration = Duration::from_secs(10);
const MAX_SWITCHES: u32 = 30;

pub(super) async fn prepare_when_asked(context: Arc<Context>, config: Arc<SiteConfig>) {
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

async fn prepare(context: &Context, config: &SiteConfig) -> anyhow::Result<Preparation> {
    if timeout(READY_PATIENCE, await_partner(context, config, Lsn(0))).await.is_err() {
        return Ok(Preparation::Refused(SiteRefusal::NotCurrent));
    }
    let _progress = ForgetProgress(context);
    write_paced(context).await?;
    for _ in 0..MAX_SWITCHES {
        write_until_short(context).await?;
        let end = switch_segment(&*context.server.session().await?).await?;
        if let Ok(partner) = timeout(SWITCH_INTERVAL, await_partner(context, config, end)).await {
            return Ok(Preparation::Ready { partner });
        }
    }
    Ok(Preparation::Refused(SiteRefusal::TooSlow))
}

/// Returns the UID of the partner once it could take over, and has replayed up to `end`.
async fn await_partner(context: &Context, config: &SiteConfig, end: Lsn) -> String {
    let ready_partner = || {
        report::describe(context, config)
            .filter(|it| it.state == SiteState::Current && context.backups.archiving.is_complete())?;
        let (record, facts) = (context.protocol.last_known_record()?, context.site.facts.borrow());
        Some(facts.group.partner(&record).filter(|it| it.position >= Some(end))?.standing.cluster_uid.clone())
    };
    loop {
        if let Some(partner) = ready_partner() {
            return partner;
        }
        sleep(TICK).await;
    }
}

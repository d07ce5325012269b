//! Warns of what a takeover would change. The standby site finds that out, and tells the active site.
//!
//! None of this is in a report's `profile`, because a difference there refuses a switchover.

use std::time::Duration;

use api::site::{SiteRole, SiteStatus, SiteWarning, SiteWarningReason};
use postgres::Session;

use super::passwords::PasswordComparison;
use super::{TICK, limits};
use crate::sites::group::site_report::{Limits, Outlook, Standing};
use crate::sites::shared::TakeoverChecks;
use crate::sites::{SiteConfig, SiteContext};

const INTERVAL: Duration = Duration::from_secs(10);
const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// The API server refuses a status beyond these sizes.
const MAX_WARNINGS: usize = 16;
const MAX_CHARS: usize = 2048;

fn warning(reason: SiteWarningReason, message: Option<&str>) -> Option<SiteWarning> {
    Some(SiteWarning { reason, message: message?.chars().take(MAX_CHARS).collect() })
}

fn find_departure(partner: &Standing) -> Option<SiteWarning> {
    let message = format!(
        "spec.site was removed at {}, so it MAY NEVER LEARN OF A PROMOTION, and both sites would accept \
         writes; write spec.site there again, or stop one of the sites yourself",
        partner.site
    );
    warning(SiteWarningReason::PartnerLeft, partner.is_leaving.then_some(message.as_str()))
}

impl TakeoverChecks {
    pub(super) fn outlook(&self, is_standby: bool) -> Outlook {
        if !is_standby {
            return Outlook { limits: self.limits_in_use.clone(), warnings: Vec::new() };
        }
        let passwords = warning(SiteWarningReason::PasswordsDiffer, self.passwords.as_deref());
        let lower_limits = warning(SiteWarningReason::LowerLimits, self.lower_limits.as_deref());
        Outlook { limits: Limits::new(), warnings: passwords.into_iter().chain(lower_limits).collect() }
    }

    pub(super) fn add_to(&self, status: &mut SiteStatus, partner: Option<&Standing>) {
        let mut warnings = if status.role == SiteRole::Standby {
            status.role_salts.clone_from(&self.role_salts);
            self.outlook(true).warnings
        } else {
            partner.map_or_default(|it| it.outlook.warnings.clone())
        };
        warnings.extend(partner.and_then(find_departure));
        warnings.append(&mut status.warnings);
        warnings.extend(warning(SiteWarningReason::ShortWalRetention, self.short_retention.as_deref()));
        warnings.truncate(MAX_WARNINGS);
        status.warnings = warnings;
    }
}

/// Every member checks, so that a change of the reporter does not interrupt a warning.
pub(super) async fn keep_checking(context: &SiteContext, config: &SiteConfig) {
    let mut comparison = PasswordComparison::default();
    loop {
        tokio::time::sleep(TICK).await;
        let server = context.server.facts.get();
        if server.standby_started.is_none() && server.primary_started.is_none() {
            continue;
        }
        let mut checks = context.site.facts.borrow().checks.clone();
        if let Err(error) = Box::pin(check(context, config, &mut comparison, &mut checks)).await {
            tracing::debug!(error = format!("{error:#}"), "the effects of a takeover could not be checked");
        }
        context.site.update(|facts| facts.checks = checks);
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn check(
    context: &SiteContext,
    config: &SiteConfig,
    comparison: &mut PasswordComparison,
    checks: &mut TakeoverChecks,
) -> anyhow::Result<()> {
    let session = Session::open(&context.server.layout, SQL_TIMEOUT).await?;
    let site = &config.spec.name;
    let short_retention =
        limits::find_short_retention(context, &session, config.spec.archive_timeout.as_std()).await?;
    if !context.is_standby_site() {
        let limits_in_use = limits::read_in_use(&session).await?;
        *checks = TakeoverChecks { limits_in_use, short_retention, ..TakeoverChecks::default() };
        return Ok(());
    }
    checks.limits_in_use.clear();
    checks.short_retention = short_retention;
    // A passive member has the parameters of its pool, and never takes over.
    if !context.config.is_passive() {
        let reported = limits_of_partner(context).unwrap_or_default();
        checks.lower_limits = limits::find_lower(context, &session, site, reported).await?;
    }
    checks.passwords = comparison.compare(context, &session, site).await?;
    checks.role_salts.clone_from(&comparison.salts);
    Ok(())
}

fn limits_of_partner(context: &SiteContext) -> Option<Limits> {
    let record = context.protocol.last_known_record()?;
    let facts = context.site.facts.borrow();
    facts.group.partner(&record).map(|report| report.standing.outlook.limits.clone())
}

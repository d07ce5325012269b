//! Begins the first tenure, and keeps a second site from creating a second database.

use std::time::Duration;

use super::amend;
use crate::decide::context::DecisionContext;
use crate::site::{Notices, SiteProgress, SiteRecord, SiteView, StartNotice, Tenure};
use crate::{Awaited, Phase, Purpose, Record, Rule};

const MAX_LISTING_AGE: Duration = Duration::from_secs(30);

/// Whether a cluster without data may create a database. If its group has one, it becomes a standby site.
pub(in crate::decide) fn may_create_data(ctx: &mut DecisionContext<'_>) -> bool {
    let Some(site) = ctx.view.site.as_deref() else { return true };
    if site.creates_data && is_group_empty(ctx, site) {
        return true;
    }
    if let Some(notices) = site.group.newest.as_ref().filter(|it| it.start.tenure.major == site.major) {
        let next = Record {
            phase: Phase::Standby,
            system_identifier: Some(notices.start.system_identifier),
            epoch: ctx.epoch().next(),
            site: Some(Box::new(notices.clone().into())),
            ..ctx.record().clone()
        };
        ctx.swap(next, Purpose::Site);
    }
    ctx.wait_for(Awaited::Group);
    false
}

fn is_group_empty(ctx: &DecisionContext<'_>, site: &SiteView) -> bool {
    site.group.is_empty && site.group.all_listed_at.is_some_and(|at| ctx.now.since(at) < MAX_LISTING_AGE)
}

/// Adds the first tenure to the record of the first leader.
pub(in crate::decide) fn begin_unconfirmed(ctx: &DecisionContext<'_>, first: &mut Record) {
    if let Some(site) = ctx.view.site.as_deref().and_then(|site| first_tenure(site, first)) {
        first.phase = Phase::Active;
        first.site = Some(Box::new(SiteRecord { progress: SiteProgress::Unconfirmed, ..site }));
    }
}

/// Begins the first tenure of a cluster that had data before it became a site. It serves throughout.
pub(super) fn begin_with_data(ctx: &mut DecisionContext<'_>) {
    let record = ctx.record();
    let site = ctx.view.site.as_deref().filter(|it| is_group_empty(ctx, it) && record.upgrade.is_none());
    if let Some(site) = site.and_then(|site| first_tenure(site, record)) {
        ctx.swap(
            Record { phase: Phase::Active, site: Some(Box::new(site)), ..record.clone() },
            Purpose::Site,
        );
    }
}

fn first_tenure(site: &SiteView, record: &Record) -> Option<SiteRecord> {
    let origin = record.cluster_uid.clone();
    let upgraded_to = record.upgraded.as_ref().map(|it| it.major);
    let tenure = Tenure {
        number: 1,
        cluster_uid: origin.clone(),
        major: upgraded_to.unwrap_or(site.major),
        is_upgraded: upgraded_to.is_some(),
    };
    let system_identifier = record.system_identifier?;
    Some(
        Notices::from(StartNotice {
            tenure,
            site: site.name.clone(),
            system_identifier,
            origin,
            ancestors: Vec::new(),
        })
        .into(),
    )
}

pub(in crate::decide) fn is_unconfirmed(ctx: &DecisionContext<'_>) -> bool {
    ctx.record().site.as_ref().is_some_and(|site| site.progress.is_unconfirmed())
        && ctx.holds(Rule::ConfirmOrigin)
}

/// Admits clients once no store shows a second database. Each site writes its notice before it lists, so at
/// least one of two sees the other.
pub(super) fn confirm(ctx: &mut DecisionContext<'_>) {
    if ctx.view.site.as_ref().is_some_and(|site| site.group.is_only_ours) {
        amend(ctx, ctx.epoch(), |site| site.progress = SiteProgress::Joined);
    }
}

//! Composes what a site reports to its partner, and keeps `status.site` up to date.

mod directories;
mod limits;
mod passwords;
mod warnings;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::health::Reason;
use api::site::{SiteOrder, SiteStatus};
use futures::future::join_all;
use ha::{Instant, Lsn};
use jiff::Timestamp;
use postgres::Layout;
use postgres::replication::spool::replay;

use super::group::site_report::{RECENT, SiteReport, Standing, TOLERATED_LAG};
use super::{SiteConfig, SiteContext, status};
use crate::clock;
use crate::member::Member;
use crate::routes::{StatusField, apply_status};

const TICK: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
/// Each write of the status makes the operator reconcile the cluster.
const FIGURES_INTERVAL: Duration = Duration::from_secs(30);

/// Returns this site's report, or `None` until the stored record has a tenure.
pub(super) fn compose(context: &SiteContext, config: &SiteConfig) -> Option<SiteReport> {
    let record = context.promise.get().last_record?;
    let settings = context.settings().ok()?;
    let start = record.start_notice()?;
    let measured = *context.site.measurements.borrow();
    let mut libraries = settings.postgres.shared_preload_libraries.clone();
    libraries.sort();
    let have_changed = context.findings.get().warnings.message(Reason::CollationsDiffer).is_some();
    let collations = if have_changed { "changed" } else { "unchanged" };
    let profile = [
        ("version", settings.version.to_string()),
        ("logicalReplication.enabled", settings.logical_replication.to_string()),
        ("postgres.sharedPreloadLibraries", libraries.join(",")),
        ("bootstrap.init.owner", settings.init.owner.clone()),
        ("bootstrap.init.database", settings.init.database.clone()),
        ("the image's version of a collation", collations.to_owned()),
    ];
    let is_promoting = matches!(
        settings.site_order,
        Some(SiteOrder::Promote { epoch, .. }) if record.admits_site_request(ha::Epoch(epoch))
    );
    let standing = Standing {
        site: config.spec.name.clone(),
        cluster_uid: record.cluster_uid.clone(),
        origin: start.origin.clone(),
        tenure: start.tenure.clone(),
        is_active: !record.is_standby_site(),
        serves: measured.serves,
        has_position: measured.position.is_some(),
        is_switching: measured.is_switching,
        awaits_rescue: measured.awaits_rescue,
        is_promoting,
        is_leaving: settings.site_removal.is_some() && !record.is_standby_site(),
        profile: profile.map(|(name, value)| (name.to_owned(), value)).into(),
        outlook: context.site.facts.borrow().checks.outlook(record.is_standby_site()),
    };
    let segment =
        measured.position.zip(context.server.known_segment_size.get()).map(|(at, size)| size.start(at));
    Some(SiteReport {
        time: Timestamp::now(),
        standing,
        position: measured.position,
        due: measured.due.or(segment).map(|due| context.site.facts.borrow().group.past_gap(due)),
        last_commit: measured.last_commit,
    })
}

pub(super) fn describe(context: &SiteContext, config: &SiteConfig) -> Option<SiteStatus> {
    let record = context.protocol.last_known_record()?;
    let own = compose(context, config);
    let facts = context.site.facts.borrow();
    let mut status = status::describe(config, &facts, &record, own.as_ref());
    status.promotion = super::promotion::status::describe(context, &record);
    facts.checks.add_to(&mut status, facts.group.partner(&record).map(|report| &report.standing));
    if let Some(start) = record.start_notice() {
        let stores = config.stores.iter().map(|store| store.name.as_str());
        status.earlier_directories =
            directories::find_earlier(start, &record.cluster_uid, stores, &facts.directories);
    }
    Some(status)
}

fn served_file(layout: &Layout) -> PathBuf {
    layout.state_directory().join("site-served")
}

/// Whether this member saw a serving leader within the last minute. Its start then waits only briefly for a
/// store.
pub(super) async fn has_served_lately(layout: &Layout) -> bool {
    tokio::fs::metadata(served_file(layout))
        .await
        .and_then(|it| it.modified())
        .is_ok_and(|at| at.elapsed().is_ok_and(|age| age < RECENT))
}

/// The checks run beside the writes, so that a silent store does not freeze the status.
pub(super) async fn keep_reporting(context: Arc<SiteContext>, config: Arc<SiteConfig>) {
    tokio::join!(
        Box::pin(keep_writing_status(&context, &config)),
        Box::pin(warnings::keep_checking(&context, &config)),
        join_all(config.stores.iter().map(|store| directories::keep_listing(&context, store))),
    );
}

async fn keep_writing_status(context: &SiteContext, config: &SiteConfig) {
    let mut samples = VecDeque::new();
    let mut written: Option<(Instant, SiteStatus)> = None;
    loop {
        tokio::time::sleep(TICK).await;
        let is_reporter = context.site.duties.borrow().is_reporter;
        let measured = if context.is_standby_site() {
            samples.clear();
            measure_replay(context, is_reporter).await
        } else {
            sample_leader(context, &mut samples).await
        };
        if let Err(error) = measured {
            tracing::debug!(error = format!("{error:#}"), "the site's position could not be measured");
        }
        let Some(new) = describe(context, config).filter(|_| is_reporter) else {
            written = None;
            continue;
        };
        if written.as_ref().is_none_or(|(at, old)| is_write_due(old, &new, clock::now().since(*at))) {
            match write_status(context, &new).await {
                Ok(()) => written = Some((clock::now(), new)),
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "status.site could not be written");
                }
            }
        }
    }
}

/// Figures change all the time, so they wait. The first time of a commit does not, because `promote` prints
/// it.
fn is_write_due(old: &SiteStatus, new: &SiteStatus, age: Duration) -> bool {
    let without_figures = |it: &SiteStatus| SiteStatus {
        partner_reported_at: None,
        last_replayed_commit: None,
        lag_bytes: None,
        ..it.clone()
    };
    without_figures(old) != without_figures(new)
        || (old.last_replayed_commit.is_none() && new.last_replayed_commit.is_some())
        || (old != new && age >= FIGURES_INTERVAL)
}

async fn measure_replay(context: &SiteContext, is_reporter: bool) -> anyhow::Result<()> {
    let measurements = &context.site.measurements;
    measurements.send_modify(|it| it.due = None);
    if !is_reporter || !context.promise.get().has_whole_copy() {
        // The time would grow stale, or describe a copy that is being replaced.
        measurements.send_modify(|it| it.last_commit = None);
    } else if context.server.facts.get().standby_started.is_some() {
        let time = replay::complete_until(&*context.server.session().await?).await?;
        measurements.send_modify(|it| it.last_commit = time);
    }
    Ok(())
}

/// Every member samples the leader's position, so that a failover does not forget how far the partner should
/// be.
async fn sample_leader(context: &SiteContext, samples: &mut VecDeque<(Instant, Lsn)>) -> anyhow::Result<()> {
    let measured = *context.site.measurements.borrow();
    let now = clock::now();
    if let Some(position) = measured.position.filter(|_| measured.serves)
        && samples.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL)
    {
        samples.push_back((now, context.server.segment_size().await?.start(position)));
        samples.retain(|(at, _)| now.since(*at) <= TOLERATED_LAG);
        context.site.measurements.send_modify(|it| {
            it.due = samples.front().map(|(_, position)| *position);
            it.last_commit = None;
        });
        tokio::fs::write(served_file(&context.server.layout), "").await?;
    }
    Ok(())
}

async fn write_status(member: &Member, site: &SiteStatus) -> anyhow::Result<()> {
    let settings = member.settings()?;
    apply_status(&member.calls, &settings.cluster, StatusField::Site(site)).await
}

//! Describes a promotion for `status.site.promotion`: from the members' announcements while it runs, and from
//! the record afterwards.

use std::time::Duration;

use api::site::{PromotionStep, SitePromotion};
use ha::site::{CatchUpStep, PromotionFigures, PromotionOutcome, Shortfall};
use ha::{Announcement, Epoch, Instant, Record};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::sites::SiteContext;
use crate::sites::shared::ShownProgress;

/// Each change of the status makes the operator reconcile the cluster.
const FIGURES_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn note_progress(context: &SiteContext, members: &[&Announcement], now: Instant) {
    let announced = members.iter().filter_map(|said| {
        let news = said.site.catch_up.as_ref()?;
        let member = said.member.name.clone();
        Some(ShownProgress {
            member,
            epoch: said.record_epoch,
            step: news.step,
            figures: news.figures,
            noted_at: now,
        })
    });
    let foremost = announced.max_by_key(|it| (it.epoch, it.step != CatchUpStep::Sealing, it.step));
    context.site.shown_progress.send_modify(|shown| {
        let is_recent = shown
            .as_ref()
            .zip(foremost.as_ref())
            .is_some_and(|(old, new)| old.step == new.step && now.since(old.noted_at) < FIGURES_INTERVAL);
        if !is_recent {
            *shown = foremost;
        }
    });
}

pub(crate) fn describe(context: &SiteContext, record: &Record) -> Option<SitePromotion> {
    if record.is_standby_site() {
        let shown = context.site.shown_progress.borrow();
        let requested_in = record.carried_promotion().unwrap_or(record.epoch);
        return shown
            .as_ref()
            .filter(|it| it.epoch == record.epoch)
            .map(|it| describe_progress(requested_in, it));
    }
    let answer = record.site.as_ref()?.answer?;
    Some(describe_outcome(answer.request.epoch, &answer.promotion?))
}

fn describe_progress(epoch: Epoch, shown: &ShownProgress) -> SitePromotion {
    let (step, work) = match shown.step {
        CatchUpStep::Searching => (PromotionStep::Searching, "asks the repositories what they hold"),
        CatchUpStep::Waiting => (PromotionStep::Searching, "needs a backup to reach the end of the archive"),
        CatchUpStep::Rescuing => {
            (PromotionStep::Restoring, "archives the commits that only this site has, before it is restored")
        }
        CatchUpStep::Restoring => (
            PromotionStep::Restoring,
            "restores a backup, because WAL alone does not reach the archive's end",
        ),
        CatchUpStep::Replaying => (PromotionStep::Replaying, "fetches and replays archived WAL"),
        CatchUpStep::Sealing => (PromotionStep::Replaying, "has all WAL that it will get"),
    };
    compose(epoch, step, format!("{} {work}", shown.member), &shown.figures)
}

fn describe_outcome(epoch: Epoch, outcome: &PromotionOutcome) -> SitePromotion {
    let figures = &outcome.figures;
    let Some(shortfall) = outcome.shortfall else {
        let message = if outcome.has_silent_store {
            "the site took over without an answer from every repository; those that answered held no later \
             commits, but the others may"
        } else {
            "the site took over with all that the repositories held"
        };
        return compose(epoch, PromotionStep::Complete, message.to_owned(), figures);
    };
    let cause = match shortfall {
        Shortfall::Skipped => "--skip-wait ended the wait for the rest",
        Shortfall::NoRoom => "the volume had no room for a backup beside the only good copy",
        Shortfall::RescueFailed => "a restore would have destroyed commits that could not be archived",
        Shortfall::OutOfReach => "neither readable WAL nor a readable backup led there",
    };
    let message =
        format!("the site took over without the last archived WAL, which stays in the repository: {cause}");
    compose(epoch, PromotionStep::FellShort, message, figures)
}

fn compose(epoch: Epoch, step: PromotionStep, message: String, figures: &PromotionFigures) -> SitePromotion {
    SitePromotion {
        epoch: i64::try_from(epoch.0).unwrap_or(i64::MAX),
        step,
        message,
        bytes_left: figures.bytes_left.and_then(|it| i64::try_from(it).ok()),
        archived_until: time(figures.archived_until),
        reached: time(figures.reached),
    }
}

fn time(second: Option<i64>) -> Option<Time> {
    Timestamp::from_second(second?).ok().map(Time)
}

//! Decides what becomes of the requests that change which site is active.

use api::requests::{Request, RequestReason as Reason};
use api::site::{SiteOrder, SitePromote, SiteSwitchover};
use ha::Record;
use ha::site::{SiteRefusal, SiteRequestKind};

use crate::build::requests::{Verdict, final_status};
use crate::dereference::ObservedCluster;
use crate::validate::cluster::ValidatedCluster;

pub(crate) const NEEDS_PRIMARY: &str =
    "this was the standby site, which has no primary; `kubectl matriarch site` changes which site is active";
const ASK_AGAIN: &str = "ask again with `kubectl matriarch site`";

/// The final answer to a request that only a cluster with a leader can carry out.
pub(crate) fn refuse_at_standby<R: Request, Step>(observed: &ObservedCluster) -> Option<Verdict<Step>> {
    R::text(&observed.cluster)?;
    let earlier = final_status::<R>(&observed.cluster).map(|status| status.reason == Reason::OtherSite);
    earlier
        .unwrap_or_else(|| observed.facts.leadership.is_standby_site())
        .then(|| Verdict::new(Reason::OtherSite, NEEDS_PRIMARY))
}

pub(crate) fn switchover(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
) -> Option<Verdict<SiteOrder>> {
    decide(observed, valid, |it: SiteSwitchover| (it.cluster_uid, SiteOrder::Switchover { epoch: it.epoch }))
}

pub(crate) fn promote(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
) -> Option<Verdict<SiteOrder>> {
    decide(observed, valid, |it: SitePromote| {
        (
            it.cluster_uid,
            SiteOrder::Promote { epoch: it.epoch, stop_partner: it.stop_partner, skip_wait: it.skip_wait },
        )
    })
}

/// The site's role allows at most one of the two.
pub(crate) fn order(observed: &ObservedCluster, valid: &ValidatedCluster) -> Option<SiteOrder> {
    [switchover, promote].iter().find_map(|decide| decide(observed, Some(valid))?.step)
}

fn decide<R: Request>(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
    read: fn(R) -> (String, SiteOrder),
) -> Option<Verdict<SiteOrder>> {
    let (uid, order) = match R::parse(R::text(&observed.cluster)?) {
        Ok(request) => read(request),
        Err(error) => return Some(Verdict::unreadable(&error, ASK_AGAIN)),
    };
    if let Some(earlier) = final_status::<R>(&observed.cluster) {
        return Some(Verdict::repeat(earlier));
    }
    let Some(record) = observed.objects.known_record() else {
        // One failed read must not withdraw a request that the members work on.
        let passed_on =
            observed.objects.member_settings().and_then(|it| it.site_order).filter(|it| *it == order);
        return Some(Verdict { step: passed_on, ..Verdict::unknown_leader() });
    };
    if record.cluster_uid != uid || record.site.is_none() || valid.is_some_and(|it| it.spec.site.is_none()) {
        return Some(Verdict::new(
            Reason::OtherSite,
            format!("this cluster is not the site that the request names; {ASK_AGAIN}"),
        ));
    }
    let next = match order {
        SiteOrder::Switchover { .. } => "the partner catches up, and the primary then stops",
        SiteOrder::Promote { .. } => {
            "the members replay what the repositories have, and the best copy then takes over"
        }
    };
    find_outcome(record, order)
        .or_else(|| Verdict::held_up(valid))
        .or_else(|| Some(Verdict::new(Reason::InProgress, next).with(order)))
}

/// `None` if the request can still run.
fn find_outcome(record: &Record, order: SiteOrder) -> Option<Verdict<SiteOrder>> {
    let (SiteOrder::Switchover { epoch } | SiteOrder::Promote { epoch, .. }) = order;
    let (site, is_switchover) = (record.site.as_ref()?, matches!(order, SiteOrder::Switchover { .. }));
    let answer = site.answer.filter(|it| {
        it.request.epoch.0 == epoch && (it.request.kind == SiteRequestKind::Switchover) == is_switchover
    });
    let (reason, message) = match answer.map(|answer| answer.refusal) {
        Some(None) if is_switchover && site.notices.end.is_some() => (Reason::InProgress, "this site has stopped, and waits for its partner to take over; if that is gone, run `kubectl matriarch site promote --allow-data-loss` here".to_owned()),
        Some(None) => (Reason::Completed, format!("{} is the active site", site.notices.start.site)),
        Some(Some(why @ SiteRefusal::Withdrawn)) => (Reason::EpochOver, format!("{why}; {ASK_AGAIN}")),
        Some(Some(why)) => (Reason::PartnerState, why.to_string()),
        None if epoch < record.epoch.0 => (Reason::EpochOver, format!("epoch {epoch} has ended without it, for example by a failover, or because the last WAL could not be archived; {ASK_AGAIN}")),
        None if epoch > record.epoch.0 => (Reason::EpochAhead, format!("epoch {epoch} had not begun when the request was made; {ASK_AGAIN}")),
        None if is_switchover == record.is_standby_site() => (Reason::OtherSite, "a switchover is asked for at the active site, and a promotion at the standby site".to_owned()),
        None => return None,
    };
    Some(Verdict::new(reason, message))
}

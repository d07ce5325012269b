//! Decides what becomes of the requests that change which site is active.

pub(crate) mod completion;
mod outcome;

use std::ops::ControlFlow;

use api::PostgresCluster;
use api::requests::{Request, RequestReason as Reason};
use api::site::{SiteOrder, SitePromote, SitePromotion, SiteSwitchover};
use ha::Record;

use crate::build::requests::{Verdict, final_status};
use crate::dereference::ObservedCluster;
use crate::validate::cluster::ValidatedCluster;

pub(crate) const NEEDS_PRIMARY: &str =
    "this was the standby site, which has no primary; `kubectl matriarch site` changes which site is active";
const ASK_AGAIN: &str = "ask again with `kubectl matriarch site`";

/// What the switchover and the promotion of a site have in common.
trait RequestForSite: Request {
    fn cluster_uid(&self) -> &str;
    fn order(&self) -> SiteOrder;
}

impl RequestForSite for SiteSwitchover {
    fn cluster_uid(&self) -> &str {
        &self.cluster_uid
    }

    fn order(&self) -> SiteOrder {
        SiteOrder::Switchover { epoch: self.epoch }
    }
}

impl RequestForSite for SitePromote {
    fn cluster_uid(&self) -> &str {
        &self.cluster_uid
    }

    fn order(&self) -> SiteOrder {
        SiteOrder::Promote { epoch: self.epoch, stop_partner: self.stop_partner, skip_wait: self.skip_wait }
    }
}

/// `valid` is `None` if the spec is refused. A switchover is planned, so it can wait for a correction.
pub(crate) fn switchover(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
) -> Option<Verdict<SiteOrder>> {
    let request = match admit::<SiteSwitchover>(observed, SiteSwitchover::text(&observed.cluster)?) {
        ControlFlow::Continue(request) => request,
        ControlFlow::Break(verdict) => return Some(verdict),
    };
    if observed.cluster.spec.site.is_none() {
        return Some(other_site());
    }
    let running = Verdict::new(Reason::InProgress, "the partner catches up, and the primary then stops");
    Some(Verdict::held_up(valid).unwrap_or_else(|| running.with(request.order())))
}

/// A promotion needs no accepted spec: it ends an outage, and the members run it with the settings they have.
pub(crate) fn promote(observed: &ObservedCluster) -> Option<Verdict<SiteOrder>> {
    let cluster = &observed.cluster;
    let request = match admit::<SitePromote>(observed, SitePromote::text(cluster)?) {
        ControlFlow::Continue(request) => request,
        ControlFlow::Break(verdict) if verdict.reason == Reason::Completed => {
            return Some(completion::verdict(observed).unwrap_or(verdict));
        }
        ControlFlow::Break(verdict) => return Some(verdict),
    };
    if cluster.spec.paused {
        let message = "spec.paused is set; that withdraws a promotion which has begun, and a new one runs \
            when you unset it";
        return Some(Verdict::new(Reason::Paused, message));
    }
    let pinned = cluster.status.as_ref().and_then(|status| status.operator.pinned.as_ref());
    if pinned.is_some_and(|it| !it.oldest_agent.is_supported())
        && passed_on(observed, request.order()).is_none()
    {
        let message = format!(
            "the members' agent is too old, and could take over without commits that are archived; set \
             `instances: 0`, wait for the phase Stopped, set it back, and {ASK_AGAIN}"
        );
        return Some(Verdict::new(Reason::AgentTooOld, message));
    }
    let reported = cluster.site_status().and_then(|site| site.promotion_of(request.epoch));
    let message = reported.map_or_else(
        || "the members replay what the repositories have, and the best copy then takes over".to_owned(),
        SitePromotion::describe_progress,
    );
    Some(Verdict::new(Reason::InProgress, message).with(request.order()))
}

/// The request that the members should work on. The site's role allows at most one of the two.
pub(crate) fn order(observed: &ObservedCluster, valid: Option<&ValidatedCluster>) -> Option<SiteOrder> {
    [switchover(observed, valid), promote(observed)].into_iter().find_map(|verdict| verdict?.step)
}

/// Whether the members of this standby site are asked to take over, and have not answered yet.
pub(crate) fn is_promoting(cluster: &PostgresCluster, record: &Record) -> bool {
    final_status::<SitePromote>(cluster).is_none()
        && SitePromote::of(cluster).is_some_and(|request| {
            names_site(&request, record) && outcome::find(record, request.order()).is_none()
        })
}

/// Continues with the request in `text` if it is for this site and can still run.
fn admit<R: RequestForSite>(observed: &ObservedCluster, text: &str) -> ControlFlow<Verdict<SiteOrder>, R> {
    let request = match R::parse(text) {
        Ok(request) => request,
        Err(error) => return ControlFlow::Break(Verdict::unreadable(&error, ASK_AGAIN)),
    };
    if let Some(earlier) = final_status::<R>(&observed.cluster) {
        return ControlFlow::Break(Verdict::repeat(earlier));
    }
    let order = request.order();
    let Some(record) = observed.objects.known_record() else {
        // One failed read must not withdraw a request that the members work on, even if a flag has changed.
        return ControlFlow::Break(Verdict { step: passed_on(observed, order), ..Verdict::unknown_leader() });
    };
    if !names_site(&request, record) {
        return ControlFlow::Break(other_site());
    }
    outcome::find(record, order).map_or(ControlFlow::Continue(request), ControlFlow::Break)
}

/// What the members' settings already have of the request `order`.
fn passed_on(observed: &ObservedCluster, order: SiteOrder) -> Option<SiteOrder> {
    observed.objects.member_settings()?.site_order.filter(|earlier| outcome::is_same_request(*earlier, order))
}

fn names_site(request: &impl RequestForSite, record: &Record) -> bool {
    record.site.is_some() && record.cluster_uid == request.cluster_uid()
}

fn other_site() -> Verdict<SiteOrder> {
    let message = format!("this cluster is not the site that the request names; {ASK_AGAIN}");
    Verdict::new(Reason::OtherSite, message)
}

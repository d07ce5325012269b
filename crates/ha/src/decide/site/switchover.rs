//! The active site's part of a switchover to its partner.
//!
//! Until the swap to `Standby`, this is an ordinary switchover without a successor, so the leader starts
//! again or is replaced if anything fails. Nothing undoes that swap, because the partner may already write.

use super::{open_request, refuse, resignation};
use crate::decide::context::DecisionContext;
use crate::site::{
    EndNotice, Notices, Preparation, SiteAnswer, SiteRecord, SiteRequest, SiteRequestKind, SiteStep,
};
use crate::{Handover, Postgres, Purpose, Reason, Record, ServerAction, StopMode};

/// Lets the partner catch up while the leader still serves, so that writes stop only briefly.
pub(super) fn prepare(ctx: &mut DecisionContext<'_>) {
    let Some((request, _)) = open_request(ctx).filter(|(it, _)| it.kind == SiteRequestKind::Switchover)
    else {
        return;
    };
    let record = ctx.record();
    ctx.out.site.prepares_switchover = Some(record.epoch);
    let preparation = ctx.view.site.as_ref().and_then(|site| site.preparation.as_ref());
    match preparation.filter(|(epoch, _)| *epoch == record.epoch).map(|(_, outcome)| outcome) {
        _ if record.upgrade.is_some() || record.handover.is_some() => {}
        Some(Preparation::Ready { partner }) => {
            let handover = Handover { to: None, request: None, to_site: Some(partner.clone()) };
            ctx.swap(Record { handover: Some(handover), ..record.clone() }, Purpose::Handover);
        }
        Some(Preparation::Refused(refusal)) => refuse(ctx, request, *refusal),
        None => {}
    }
}

fn successor(record: &Record) -> Option<&String> {
    record.handover.as_ref()?.to_site.as_ref()
}

pub(in crate::decide) fn stops_for_switchover(ctx: &mut DecisionContext<'_>) -> bool {
    let stops = successor(ctx.record()).is_some();
    if stops {
        ctx.because(Reason::HandingOver);
        ctx.order(ServerAction::Stop { mode: StopMode::Fast });
    }
    stops
}

/// Archives the last WAL of a leader that has stopped cleanly, and then offers the database to the partner.
/// Returns false while the usual rules for a stopped leader apply, which seal it and bound its wait.
pub(super) fn ends_tenure(ctx: &mut DecisionContext<'_>, site: &SiteRecord) -> bool {
    let view = ctx.view;
    let record = ctx.record();
    let Some(successor) = successor(record) else { return false };
    let Postgres::Stopped(stopped) = &view.postgres else { return false };
    let Some(facts) = &view.site else { return false };
    let is_final = ctx.names_this_life() && stopped.clean && view.promise.sealed_below > record.epoch;
    let Some(end) = stopped.end.filter(|_| is_final) else { return false };
    let Some((_, tail)) = facts.last_wal.as_ref().filter(|(archived, _)| *archived == end) else {
        ctx.order(ServerAction::from(SiteStep::ArchiveLastWal(end)));
        return false;
    };
    let notices = Notices {
        end: Some(EndNotice { successor: successor.clone(), end, tail: tail.clone() }),
        ..site.notices.clone()
    };
    let request = SiteRequest { epoch: record.epoch, kind: SiteRequestKind::Switchover };
    let site = SiteRecord { answer: Some(SiteAnswer::new(request, None)), ..site.clone() };
    ctx.because(Reason::HandingOver);
    ctx.swap(resignation::standby_record(record, site, notices), Purpose::Site)
}

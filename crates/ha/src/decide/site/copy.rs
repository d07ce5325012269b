//! Lets a copy of an earlier tenure join the record's, unless it is *stranded*: it has WAL beyond the fork.
//!
//! Both sites can choose the same timeline ID. PostgreSQL would then replay the wrong WAL without an error.

use crate::decide::context::DecisionContext;
use crate::decide::standby::{RESTART_INTERVAL, order_start, stop_for_termination};
use crate::decide::{fencing, repair};
use crate::site::{SiteStep, StartNotice};
use crate::{
    Announcement, Awaited, Bootstrap, Condition, Position, Postgres, Reason, Record, Role, Rule,
    ServerAction, Standby, StopMode,
};

/// Kills a server that is or may become a primary. Returns whether there is one.
pub(super) fn stops_primary(ctx: &mut DecisionContext<'_>) -> bool {
    let may_write = match ctx.view.postgres {
        Postgres::Primary(_) => true,
        Postgres::Standby(_) => ctx.view.promoting,
        Postgres::Unknown { .. } | Postgres::Starting => {
            ctx.memory.acting.is_some() || fencing::is_unresponsive_primary(ctx)
        }
        Postgres::Stopped(_) | Postgres::Absent | Postgres::Busy { .. } => false,
    };
    if may_write {
        ctx.because(Reason::Superseded { epoch: ctx.epoch() });
        ctx.order_paced(RESTART_INTERVAL, ServerAction::Stop { mode: StopMode::Immediate });
    } else {
        ctx.memory.acting = None;
        ctx.memory.down_since = None;
    }
    may_write
}

/// The end of the WAL, replayed or not. Until it is known, this orders a seal that promises nothing new.
pub(super) fn measure(ctx: &mut DecisionContext<'_>, standby: &Standby) -> Option<Position> {
    let end = standby.end.filter(|_| standby.upstream.is_none() && !standby.streaming);
    if end.is_none() {
        order_measurement(ctx);
    }
    end
}

pub(super) fn order_measurement(ctx: &mut DecisionContext<'_>) {
    ctx.because(Reason::WaitingForEndOfLog);
    ctx.order(ServerAction::Seal { below: ctx.epoch().max(ctx.view.promise.sealed_below) });
}

/// Orders the copy to join the tenure of `start`. Returns false if the copy is stranded.
pub(super) fn joins(ctx: &mut DecisionContext<'_>, start: &StartNotice, end: Position) -> bool {
    let promise = &ctx.view.promise;
    // The fork of a promoted member is where its readable WAL ends.
    let damaged = promise.damaged_wal_end.filter(|_| !ctx.record().names(ctx.me()));
    let end = damaged.map_or(end, |damaged| damaged.max(end));
    let fits = promise
        .tenure()
        .is_some_and(|tenure| start.continues(tenure, end) || !ctx.holds(Rule::StrandedGetsNoWal));
    if fits {
        ctx.order(ServerAction::from(SiteStep::Join(Box::new(start.clone()))));
    } else {
        ctx.because(Reason::Diverged { mine: end });
    }
    fits
}

/// At the active site, decides for a copy of another tenure. It neither follows nor votes.
pub(super) fn enters_tenure(ctx: &mut DecisionContext<'_>, start: &StartNotice) -> bool {
    let view = ctx.view;
    let promise = &view.promise;
    if promise.bootstrap != Bootstrap::Member
        || promise.rewinding
        || ctx.record().has_tenure(promise.tenure())
    {
        return false;
    }
    if stops_primary(ctx) || (view.terminating && stop_for_termination(ctx)) {
        return true;
    }
    // A shadow's spool is not measured, and a rewound directory cannot start without its leader.
    let is_lost = view.role == Role::Shadow || !promise.has_whole_copy();
    match &view.postgres {
        Postgres::Stopped(_) if view.held => _ = order_start(ctx),
        Postgres::Standby(_) | Postgres::Starting if view.held => ctx.wait_for(Awaited::EndOfHold),
        Postgres::Stopped(_) if is_lost => repair::replace_former_system(ctx),
        Postgres::Standby(_) | Postgres::Starting if is_lost => repair::replace_copy(ctx, false),
        Postgres::Stopped(stopped) => _ = repair::repair_stopped(ctx, stopped) || order_start(ctx),
        Postgres::Standby(standby) => {
            if measure(ctx, standby).is_some_and(|end| !joins(ctx, start, end)) {
                repair::replace_copy(ctx, true);
            }
        }
        Postgres::Absent => ctx.wait_for(Awaited::HumanForLostData),
        Postgres::Starting | Postgres::Unknown { .. } | Postgres::Busy { .. } | Postgres::Primary(_) => {}
    }
    true
}

/// Whether a peer may still ask its leader of an earlier tenure for WAL. If that member leads again and gave
/// it a slot, the copy would receive the WAL of a tenure that it has not joined.
pub(in crate::decide) fn may_follow_earlier_tenure(record: &Record, said: &Announcement) -> bool {
    !record.has_tenure(said.site.tenure.as_ref())
        && said.condition == Condition::Standby
        && said.report.is_none()
        && said.site.state.is_none()
}

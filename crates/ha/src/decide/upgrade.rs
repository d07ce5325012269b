//! Upgrades to a new major version (§11).
//!
//! The leader notes an attempt in the record, and stops. Every member then builds a *converted copy*, which
//! shares the files of its tables with the old directory. Those files change only in a later term, and only
//! one swap can begin that term. If it is the leader's *commit*, nobody uses an old directory again. If it is
//! any other swap, nobody uses a converted copy.

mod attempt;
mod new_system;
mod standby;

use crate::action::ServerAction;
use crate::decision::Reason;
use crate::memory::Attempt;
use crate::record::Record;
use crate::rules::Rule;
use crate::upgrade::Upgrade;
use crate::view::Postgres;
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;
use super::upstream::RETRY_INTERVAL;

pub(super) use attempt::{begin, stops_primary};
pub(super) use new_system::{awaits_first_start, without_other_systems};
pub(super) use standby::excuses_leader;

/// Notes when an attempt appears in the record, and forgets the reports of other systems.
pub(super) fn observe(ctx: &mut DecisionContext<'_>) {
    let (record, seen_at) = (ctx.record(), ctx.now);
    let recorded = record.upgrade.as_ref().map(|attempt| attempt.system_identifier);
    if ctx.memory.attempt.as_ref().map(|known| known.system_identifier) != recorded {
        ctx.memory.attempt = recorded.map(|system_identifier| Attempt {
            system_identifier,
            seen_at,
            ready_since: None,
            given_up: None,
        });
    }
    if ctx.holds(Rule::OneSystem) {
        ctx.memory.reports.retain(|_, known| record.has_system(known.system_identifier));
    }
}

/// Decides for a member whose data directory is not ready for the usual rules. Returns false if it is ready.
pub(super) fn overrides_role(ctx: &mut DecisionContext<'_>) -> bool {
    new_system::moves_to_it(ctx) || awaits_commit(ctx) || attempt::converts(ctx) || reverts(ctx)
}

/// Whether this member has the new programs, but has not read of the commit. It can use neither directory.
fn awaits_commit(ctx: &mut DecisionContext<'_>) -> bool {
    let (record, facts) = (ctx.record(), &ctx.view.upgrade);
    let recorded = record.upgraded.as_ref().map(|upgraded| upgraded.major);
    let attempted =
        record.upgrade.as_ref().map(|attempt| attempt.major).or(facts.converted.map(|copy| copy.major));
    let is_early = attempted > recorded && facts.major == attempted;
    if is_early {
        ctx.wait_for(Awaited::RecordOfUpgrade);
    }
    is_early
}

/// Takes the data directory back from `pg_upgrade`. This is harmless even if the commit is on its way.
fn reverts(ctx: &mut DecisionContext<'_>) -> bool {
    let runs = matches!(ctx.view.postgres, Postgres::Primary(_) | Postgres::Standby(_));
    let is_due = ctx.view.upgrade.needs_revert && !runs;
    if is_due {
        ctx.because(Reason::UpgradeOver);
        ctx.order(ServerAction::Revert);
    }
    is_due
}

/// Orders the work that must delay neither an election nor a start.
pub(super) fn work_when_idle(ctx: &mut DecisionContext<'_>) {
    if !ctx.out.actions.is_empty() || ctx.out.suspects.is_some() || ctx.view.terminating {
        return;
    }
    match ctx.view.upgrade.converted_to() {
        None => standby::convert(ctx),
        Some(system) if is_abandoned(ctx, system) && ctx.record().fence_xid.is_some() => discard(ctx),
        Some(_) => {}
    }
}

/// Whether the copy that was converted to `system` will never be used. Its attempt was stored before the copy
/// was made, and the stored record only moves on. So a stored record without that system is of a later term.
fn is_abandoned(ctx: &DecisionContext<'_>, system: u64) -> bool {
    let lacks_it = |record: &Record| {
        record.system_identifier != Some(system)
            && record.upgrade.as_ref().is_none_or(|attempt| attempt.system_identifier != system)
    };
    ctx.view.promise.last_record.as_ref().is_some_and(lacks_it)
}

fn discard(ctx: &mut DecisionContext<'_>) {
    ctx.because(Reason::UpgradeOver);
    ctx.order_paced(RETRY_INTERVAL, ServerAction::DiscardConversion);
}

/// Whether this member's volume knows of `attempt`. [`is_abandoned`] relies on that.
fn is_stored(ctx: &DecisionContext<'_>, attempt: &Upgrade) -> bool {
    ctx.view.promise.last_record.as_ref().is_some_and(|stored| stored.upgrade.as_deref() == Some(attempt))
}

//! A standby's part of an attempt: bear with the stopped leader, and convert its own copy (§11).
//!
//! The new system has none of the old WAL. So a change that is missing in a standby's files would be missing
//! for good, and PostgreSQL would not notice. Hence the standby first proves that it has written all of them.

use std::time::Duration;

use crate::action::ServerAction;
use crate::decide::context::DecisionContext;
use crate::decision::Reason;
use crate::rules::Rule;
use crate::upgrade::{AttemptStep, Upgrade};
use crate::view::{Postgres, Role, Upstream};

use super::is_stored;

/// How long after `maxPause` the leader may take to return to the old version.
const TIME_TO_REVERT: Duration = Duration::from_secs(10);

/// Whether the leader's announcements are signs of life although its PostgreSQL is down.
pub(in crate::decide) fn excuses_leader(ctx: &DecisionContext<'_>) -> bool {
    let attempt = ctx.record().upgrade.as_ref().zip(ctx.memory.attempt.as_ref());
    attempt
        .is_some_and(|(attempt, known)| ctx.now.since(known.seen_at) < attempt.max_pause() + TIME_TO_REVERT)
}

/// Takes the next step towards a converted copy.
pub(super) fn convert(ctx: &mut DecisionContext<'_>) {
    let Some(attempt) = ctx.record().upgrade.as_deref() else { return };
    if let Some(action) = next_step(ctx, attempt).filter(|_| is_fit(ctx) && is_stored(ctx, attempt)) {
        ctx.because(Reason::Upgrading { major: attempt.major });
        ctx.order(action);
    }
}

fn is_fit(ctx: &DecisionContext<'_>) -> bool {
    let view = ctx.view;
    matches!(view.postgres, Postgres::Standby(_))
        && view.role != Role::Shadow
        && view.promise.catching_up.is_none()
        && view.promise.system_identifier == ctx.record().system_identifier
}

fn next_step(ctx: &DecisionContext<'_>, attempt: &Upgrade) -> Option<ServerAction> {
    let said = &ctx.leader_peer()?.announcement;
    let (checkpoint, is_packed) = match said.upgrade.step_in(attempt)? {
        AttemptStep::Stopped { checkpoint } => (checkpoint, false),
        AttemptStep::Packed { checkpoint, .. } => (checkpoint, true),
        _ => return None,
    };
    let system_identifier = attempt.system_identifier;
    let own = ctx.view.upgrade.progress.and_then(|progress| progress.step_in(attempt));
    if own == Some(AttemptStep::Failed) {
        return None;
    }
    if own != Some(AttemptStep::Proven { checkpoint }) && ctx.holds(Rule::ProofBeforeLink) {
        return Some(ServerAction::Prove { system_identifier, checkpoint });
    }
    let from = Upstream {
        member: said.member.clone(),
        boot: said.boot,
        address: said.address.clone(),
        epoch: ctx.epoch(),
    };
    is_packed.then_some(ServerAction::Link { system_identifier, from })
}

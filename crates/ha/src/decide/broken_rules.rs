//! Implements the unsafe behaviour of a member when a test switches off a safety rule. Only tests and
//! simulators compile this module.

use super::context::{DecisionContext, names_for};
use crate::action::{Purpose, ServerAction, Swap};
use crate::decision::Reason;

/// Starts PostgreSQL as the primary with a fake fence token: the member has read the record but has not won a
/// swap. Runs only if `Rule::StartAsStandby` is switched off.
pub(super) fn start_without_authority(ctx: &mut DecisionContext<'_>) {
    let (Some(version), Some(newest)) = (ctx.snapshot.version, ctx.record().current_electorate()) else {
        return;
    };
    let read =
        Swap { expect: version.clone(), record: Box::new(ctx.record().clone()), purpose: Purpose::LeadOn };
    ctx.memory.authority_at = Some(ctx.now);
    ctx.because(Reason::Promoting { epoch: ctx.epoch() });
    let names = names_for(newest);
    ctx.order(ServerAction::StartPrimary { fence: read.won(version.clone()), names });
}

/// Makes a candidate with an unproven log wait for all peers in asynchronous mode too, if
/// `Rule::AsyncAwaitsNobody` is switched off.
pub(super) fn awaits_peers_with_lease(ctx: &DecisionContext<'_>, votes: usize) -> bool {
    !ctx.holds(crate::Rule::AsyncAwaitsNobody)
        && ctx.record().has_lease()
        && !ctx.memory.is_proven
        && votes <= ctx.electable_peers().count()
        && ctx.memory.sealed_since.is_some_and(|(_, at)| ctx.now.since(at).as_secs() < 30)
}

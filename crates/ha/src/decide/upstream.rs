//! Checks that the record's leader is serving, and that this member's promise allows following it.

use std::time::Duration;

use crate::view::Upstream;
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;

/// The pause before an action is retried. Also the maximum age of an announcement in `serving_leader`.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Whether the newest electorate names this member, so that commits may wait for it. A passive member is never
/// needed, because it cannot acknowledge them.
pub(super) fn is_needed(ctx: &DecisionContext<'_>) -> bool {
    !ctx.is_passive()
        && ctx.record().current_electorate().is_some_and(|newest| newest.members.contains(ctx.me()))
}

/// Returns the leader if it has recently announced that it leads, and its life and epoch match the record.
pub(super) fn serving_leader(ctx: &DecisionContext<'_>) -> Option<Upstream> {
    let leader = ctx.record().leader.as_ref()?;
    let peer = ctx.leader_peer().filter(|peer| ctx.now.since(peer.heard_at) <= RETRY_INTERVAL)?;
    let said = &peer.announcement;
    (said.boot == leader.boot && said.leads == Some(ctx.epoch())).then(|| Upstream {
        member: said.member.clone(),
        boot: said.boot,
        address: said.address.clone(),
        epoch: ctx.epoch(),
    })
}

/// Whether this member may follow the record's leader. The member must wait if its seal forbids acknowledging
/// WAL of the record's epoch, or if it has already followed or led in a later epoch.
pub(super) fn may_follow(ctx: &mut DecisionContext<'_>) -> bool {
    let promise = &ctx.view.promise;
    if promise.sealed_below > ctx.epoch() {
        ctx.wait_for(Awaited::EpochAboveSeal);
        return false;
    }
    if promise.last_epoch > ctx.epoch() {
        ctx.wait_for(Awaited::NewerRecord);
        return false;
    }
    true
}

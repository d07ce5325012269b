//! The decisions of a passive member, which copies the leader and takes no part in choosing it (§9).
//!
//! The record may still name a passive member, because its volume was a spare's. For an election it then
//! counts as absent. It keeps its copy by the usual rules, so that it can be made a spare again.

use crate::action::{ServerAction, StopMode};
use crate::decision::Reason;
use crate::view::{Postgres, Role};
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;
use super::upstream::serving_leader;
use super::{shadow, standby};

pub(super) fn decide_as_passive(ctx: &mut DecisionContext<'_>) {
    let (view, record) = (ctx.view, ctx.record());
    if let Postgres::Primary(_) = view.postgres {
        ctx.because(Reason::Superseded { epoch: ctx.epoch() });
        ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
        return;
    }
    if view.terminating && standby::stop_for_termination(ctx) {
        return;
    }
    let is_named = record.voters().any(|voter| voter == ctx.me());
    if is_named && serving_leader(ctx).is_none() {
        ctx.wait_for(Awaited::HumanForRole);
    }
    if record.names(ctx.me()) {
        // There is no leader to follow, and this may be the only copy of the last commits.
        return;
    }
    // Work here would compete with a new leader for shared disks and CPUs, while clients wait for that leader.
    let due = standby::leader_opens_first_until(ctx);
    if record.fence_xid.is_none() && ctx.now < due {
        ctx.wait_for(Awaited::OpenGate);
        ctx.wake_at(due);
    } else if view.role == Role::Shadow {
        shadow::decide_as_shadow(ctx);
    } else {
        standby::decide_as_standby(ctx);
    }
}

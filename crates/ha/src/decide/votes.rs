//! The seals that an election counts, with the end of each member's log (§4 step 4).

use std::collections::BTreeMap;

use crate::rules::Rule;
use crate::self_report::{older_life_may_lead, seal_report};
use crate::types::{Epoch, MemberId, Position};

use super::context::DecisionContext;
use super::shortened_log::is_unproven;

/// The seal and the end of the log that one member has reported.
#[derive(Clone, Copy)]
pub(super) struct Vote {
    pub(super) position: Position,
    pub(super) sealed_below: Epoch,
    /// Whether the vote counts as the leader's own seal. It does if it comes from the life that the record
    /// names, or from a later life of the leader that knows that all older lives have ended (§2).
    pub(super) recorded_life: bool,
    /// An older life of the member may still lead.
    pub(super) older_life: bool,
    /// The log may have lost WAL that the member once acknowledged.
    pub(super) unproven: bool,
}

/// Whether any electorate names `member`. In asynchronous mode (`has_lease`) every member is a voter.
pub(super) fn is_voter(ctx: &DecisionContext<'_>, member: &MemberId) -> bool {
    ctx.record().has_lease() || ctx.record().voters().any(|voter| voter == member)
}

/// The newest vote of every member that is sealed above the record's epoch, this member included.
pub(super) fn collect_votes(ctx: &DecisionContext<'_>) -> BTreeMap<MemberId, Vote> {
    let mut votes: BTreeMap<MemberId, Vote> = ctx
        .memory
        .reports
        .iter()
        .map(|(member, known)| {
            let vote = Vote {
                position: known.report.position,
                sealed_below: known.report.sealed_below,
                recorded_life: known.of_recorded_life(ctx.record()),
                older_life: known.older_life,
                unproven: known.unproven,
            };
            (member.clone(), vote)
        })
        .collect();
    if let Some(report) = seal_report(ctx.view) {
        votes.insert(
            ctx.me().clone(),
            Vote {
                position: report.position,
                sealed_below: report.sealed_below,
                recorded_life: ctx.record().names(ctx.me()) && ctx.excludes_older_lives(),
                older_life: older_life_may_lead(ctx.view) && ctx.holds(Rule::DoubtOlderLives),
                unproven: is_unproven(ctx.memory, ctx.view),
            },
        );
    }
    votes
}

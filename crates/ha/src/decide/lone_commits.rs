//! Keeps a leader under `whenShort: block` from committing alone, and notes the two exceptions (§6, S11).
//!
//! An empty electorate does not show why it is empty. A new cluster has one, and must stay closed. A cluster
//! that grows from one member has one too, and so has a forced leader, but these must serve. So the record notes
//! the exceptions in [`Record::may_commit_alone`].

use crate::electorate::Electorate;
use crate::record::Record;
use crate::rules::Rule;
use crate::settings::{DurabilityMode, WhenShort};
use crate::view::{Gate, Names, Primary};

use super::context::{DecisionContext, names_for};

fn planned_standbys(ctx: &DecisionContext<'_>) -> usize {
    ctx.electable_peers().count().max(ctx.view.settings.awaits_spares.into())
}

/// For how many standbys the settings make commits wait, even if none is available.
pub(super) fn acks_in_settings(ctx: &DecisionContext<'_>) -> usize {
    let settings = &ctx.view.settings;
    if settings.when_short == WhenShort::Block && settings.mode == DurabilityMode::Quorum {
        (settings.acks as usize).min(planned_standbys(ctx))
    } else {
        0
    }
}

/// Like [`acks_in_settings`], but with the exceptions for the recorded leader.
pub(super) fn required_acks(ctx: &DecisionContext<'_>) -> usize {
    if ctx.record().may_commit_alone { 0 } else { acks_in_settings(ctx) }
}

/// The value of [`Record::may_commit_alone`] in a record that this member writes. The permission ends when the
/// leader's empty electorate leaves the record, which takes a standby that acknowledges.
pub(super) fn is_permitted(ctx: &DecisionContext<'_>, next: &Record) -> bool {
    let is_alone = next.electorates.iter().any(|it| it.members.is_empty() && next.names(&it.leader));
    let has_reason =
        next.may_commit_alone || planned_standbys(ctx) == 0 || !ctx.holds(Rule::NewClusterAwaitsStandby);
    is_alone && has_reason && !next.has_lease()
}

/// Whether the gate stays closed, because the electorate needs fewer acknowledgements than are required. A forced
/// leader opens with the standbys that it has.
pub(super) fn lacks_acknowledgers(ctx: &DecisionContext<'_>, newest: &Electorate) -> bool {
    let is_forced = ctx.record().data_loss.as_ref().is_some_and(|loss| loss.epoch == ctx.epoch());
    (newest.acks as usize) < required_acks(ctx) && !(is_forced && newest.acks > 0)
}

/// The standby names for the newest electorate. If a user chooses `block` while the leader serves alone, the
/// electorate has nobody to wait for, so a placeholder holds the commits back until a standby joins.
pub(super) fn wanted_names(ctx: &DecisionContext<'_>, primary: &Primary, newest: &Electorate) -> Names {
    if newest.members.is_empty() && primary.gate == Gate::Open && required_acks(ctx) > 0 {
        Names::Placeholder
    } else {
        names_for(newest)
    }
}

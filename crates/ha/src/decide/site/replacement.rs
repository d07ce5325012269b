//! Replaces the stranded copies of a standby site, after saving the commits that only they have (D2).

use std::cmp::Reverse;
use std::time::Duration;

use super::{amend, has_passed, rank};
use crate::decide::context::DecisionContext;
use crate::decide::upstream::RETRY_INTERVAL;
use crate::site::{CatchUpStep, CopyState, FormerTenure, Rescued, SiteRecord, SiteStep};
use crate::volume::Fault;
use crate::{Announcement, Awaited, Condition, MemberId, Position, Rule, Standby};

/// An obstacle may last for days, and each attempt lists the archive.
const RESCUE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a promotion waits for the former leader, whose copy may be longer than those that are here.
const LEADER_PATIENCE: Duration = Duration::from_secs(30);
/// Gives the members time to hear who else is stranded.
pub(super) const TURN_DELAY: Duration = Duration::from_secs(2);

/// Whether a restore would destroy commits that this site acknowledged, and that no repository has.
pub(super) fn needs_rescue(ctx: &DecisionContext<'_>, site: &SiteRecord, end: Position) -> bool {
    site.progress.former().is_some_and(|former| Some(&former.tenure) == ctx.view.promise.tenure())
        && !site.progress.rescued().is_some_and(|rescued| covers(ctx, rescued, end))
        && ctx.holds(Rule::RescueBeforeRestore)
}

fn covers(ctx: &DecisionContext<'_>, rescued: &Rescued, end: Position) -> bool {
    Some(&rescued.tenure) == ctx.view.promise.tenure() && end <= rescued.end
}

/// Takes the next step for a copy that cannot follow: its rescue, or its restore.
pub(super) fn mend(ctx: &mut DecisionContext<'_>, site: &SiteRecord, standby: &Standby) {
    match (ctx.out.site.state, site.progress.former(), standby.end) {
        (Some(CopyState::AwaitsRescue), Some(former), Some(end)) => rescue(ctx, former, end),
        (Some(CopyState::Stranded), ..) if has_turn(ctx, standby) => restore_copy(ctx),
        (Some(CopyState::Stranded), ..) => ctx.wait_for(Awaited::RestoreTurn),
        _ => {}
    }
}

/// Only the longest copy is archived, because the archive takes one version of the last segment.
fn rescue(ctx: &mut DecisionContext<'_>, former: &FormerTenure, end: Position) {
    ctx.wait_for(Awaited::Rescue);
    if let Some(done) =
        ctx.view.site.as_ref().and_then(|it| it.rescued.as_ref()).filter(|it| covers(ctx, it, end))
    {
        return amend(ctx, ctx.epoch(), |site| site.progress.note_rescue(done.clone()));
    }
    let rank = |member: &MemberId, end| (end, *member == former.leader, Reverse(member.name.clone()));
    let is_leader = *ctx.me() == former.leader;
    // A promotion waits only for the members that work on it.
    let is_leader_overdue =
        ctx.out.site.catch_up.is_some_and(|it| has_passed(ctx, it.since.after(LEADER_PATIENCE)));
    let is_promoting = ctx.out.site.catch_up.is_some();
    let will_rescue = |said: &Announcement| {
        !is_promoting || said.site.catch_up.as_ref().is_some_and(|it| it.step != CatchUpStep::Sealing)
    };
    let may_be_longer = |said: &Announcement| {
        said.site.tenure.as_ref() == Some(&former.tenure)
            && !said.volume.unusable
            && will_rescue(said)
            && match readable_end(said) {
                Some(theirs) => rank(&said.member, theirs) > rank(ctx.me(), end),
                None => !is_leader,
            }
    };
    let name = &former.leader.name;
    let misses_leader = !is_leader_overdue
        && *name != ctx.me().name
        && ctx.may_lead(name)
        && ctx.fresh_peers().all(|said| said.member.name != *name);
    if !misses_leader && !ctx.active_peers().any(may_be_longer) {
        ctx.order_paced(RESCUE_INTERVAL, SiteStep::Rescue(end).into());
    }
}

/// How far a peer could archive its WAL. Its report also counts what lies behind a damaged record, and by
/// that position two members would each leave the rescue to the other.
fn readable_end(said: &Announcement) -> Option<Position> {
    let reported = said.report.as_ref()?.position;
    let readable = said.timeline.zip(said.flushed).map(|(timeline, lsn)| Position { timeline, lsn });
    Some(readable.filter(|_| said.volume.fault == Some(Fault::WalDamaged)).unwrap_or(reported))
}

/// Whether this member may be restored now. One copy stays whole, in case the active site is lost meanwhile.
fn has_turn(ctx: &mut DecisionContext<'_>, standby: &Standby) -> bool {
    let since = *ctx.memory.site.stranded_since.get_or_insert(ctx.now);
    // The worst copy goes first, and the best only when a restored one has reached it. A restore may have had
    // to take an old backup.
    let mine = rank::own(ctx, standby);
    let is_as_good = |said: &&Announcement| rank::of_peer(ctx, said) >= mine;
    let goes_first = |said: &Announcement| {
        said.condition == Condition::Cloning
            || said.volume.unusable
            || (said.site.state == Some(CopyState::Stranded)
                && (rank::of_peer(ctx, said), &said.member.name) < (mine, &ctx.me().name))
    };
    let is_spare = ctx.is_passive()
        || ctx.active_peers().filter(is_as_good).any(|said| said.site.state == Some(CopyState::Following));
    let is_alone = ctx.view.settings.electable.iter().all(|name| *name == ctx.me().name);
    let leaves_copy = is_alone || ctx.active_peers().filter(is_as_good).any(|said| said.site.state.is_some());
    (is_spare || (leaves_copy && !ctx.active_peers().any(goes_first)))
        && has_passed(ctx, since.after(TURN_DELAY))
}

/// Restores over the data directory, as soon as a store has a suitable backup.
pub(in crate::decide) fn restore_copy(ctx: &mut DecisionContext<'_>) {
    ctx.out.site.looks_for_backup = true;
    if ctx.view.site.as_ref().is_some_and(|site| site.has_backup) {
        order_restore(ctx);
    } else {
        ctx.wait_for(Awaited::SiteBackup);
    }
}

pub(super) fn order_restore(ctx: &mut DecisionContext<'_>) {
    match ctx.record().start_notice().filter(|_| ctx.snapshot.version.is_some()) {
        Some(start) => _ = ctx.order_paced(RETRY_INTERVAL, SiteStep::Restore(Box::new(start.clone())).into()),
        None => ctx.wait_for(Awaited::SiteBackup),
    }
}

/// Waits for a current record, because a peer may have taken over while the copy was staged.
pub(super) fn install_staged_copy(ctx: &mut DecisionContext<'_>) {
    if ctx.snapshot.version.is_some() {
        ctx.order_paced(RETRY_INTERVAL, SiteStep::InstallStaged.into());
    }
}

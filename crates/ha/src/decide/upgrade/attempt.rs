//! The leader's part of an upgrade: begin, stop, convert, and then commit or give up (§11).
//!
//! Only the agent that began an attempt carries it on. A leader that gives up just begins a new term. That
//! swap and the commit exclude each other, so the leader need not know what became of a commit that it sent.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::action::{Purpose, ServerAction};
use crate::announcement::Announcement;
use crate::decide::context::DecisionContext;
use crate::decision::Reason;
use crate::record::{LeaderId, Record};
use crate::rules::Rule;
use crate::types::{Instant, Lsn, MemberName, Timeline};
use crate::upgrade::{AttemptStep, GiveUp, Upgrade, Upgraded};
use crate::view::{Gate, Postgres, Primary};
use crate::wait_reasons::Awaited;

use super::is_stored;

/// How long the commit waits for a reporting member that is about to be converted, to spare it a clone.
const PASSIVE_GRACE: Duration = Duration::from_secs(3);
/// The end of `maxPause` that no passive member may use up.
const TIME_FOR_COMMIT: Duration = Duration::from_secs(2);

/// Notes the offered attempt in the record, if the cluster is at rest.
pub(in crate::decide) fn begin(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let (record, facts) = (ctx.record(), &ctx.view.upgrade);
    let Some(offer) = &facts.offer else { return };
    let is_new = record.upgrade.is_none()
        && record.attempted_upgrade.as_ref() != Some(&offer.digest)
        && facts.wanted == Some(offer.upgrade.major)
        && facts.major.is_some_and(|major| major < offer.upgrade.major)
        && facts.converted.is_none();
    if !is_new || !is_at_rest(ctx, primary) || !ctx.may_swap() {
        return;
    }
    ctx.memory.began_upgrade = Some(offer.upgrade.system_identifier);
    ctx.because(Reason::Upgrading { major: offer.upgrade.major });
    let next = Record {
        upgrade: Some(Box::new(offer.upgrade)),
        attempted_upgrade: Some(offer.digest.clone()),
        ..record.clone()
    };
    ctx.swap(next, Purpose::BeginUpgrade);
}

fn is_at_rest(ctx: &DecisionContext<'_>, primary: &Primary) -> bool {
    let record = ctx.record();
    let streams = |said: &Announcement| {
        !said.terminating && primary.walsenders.get(&said.member.incarnation).is_some_and(|it| it.streaming)
    };
    primary.gate == Gate::Open
        && record.fence_xid.is_some()
        && record.system_identifier.is_some()
        && record.electorates.len() == 1
        && record.handover.is_none()
        && !ctx.view.is_asked_to_leave()
        && !ctx.view.settings.paused
        && needed_members_except(ctx, streams).is_empty()
}

/// The members that the commit needs, except those whose fresh announcement passes `test`.
fn needed_members_except(
    ctx: &DecisionContext<'_>,
    test: impl Fn(&Announcement) -> bool,
) -> BTreeSet<MemberName> {
    let passed: Vec<_> = ctx.fresh_peers().filter(|said| test(said)).map(|said| &said.member).collect();
    let voters = ctx.record().electorates.iter().flat_map(|electorate| &electorate.members);
    let voters = voters.filter(|member| !passed.contains(member)).map(|member| &member.name);
    let electable = ctx.electable_peers().filter(|name| passed.iter().all(|member| member.name != **name));
    voters.chain(electable).cloned().collect()
}

/// Stops the running leader for the recorded attempt, and returns whether it does. If the attempt is given up
/// this early, a new epoch ends it without a pause.
pub(in crate::decide) fn stops_primary(ctx: &mut DecisionContext<'_>) -> bool {
    let Some(attempt) = ctx.record().upgrade.as_deref() else { return false };
    if gives_up(ctx, attempt) {
        let mut next = Record { epoch: ctx.epoch().next(), ..ctx.record().clone() };
        next.remember_term(None);
        ctx.swap(next, Purpose::LeadOn);
        return false;
    }
    // Without the record, nothing could end the pause.
    let stops = ctx.snapshot.version.is_some();
    if stops {
        order_stop(ctx, attempt);
    }
    stops
}

fn order_stop(ctx: &mut DecisionContext<'_>, attempt: &Upgrade) {
    ctx.because(Reason::Upgrading { major: attempt.major });
    ctx.order(ServerAction::StopForUpgrade { system_identifier: attempt.system_identifier });
}

/// Carries the attempt on while the leader's PostgreSQL is down. Returns false if the usual rules apply.
pub(super) fn converts(ctx: &mut DecisionContext<'_>) -> bool {
    let (view, record) = (ctx.view, ctx.record());
    let Some(attempt) = record.upgrade.as_deref().filter(|_| record.names(ctx.me())) else { return false };
    if matches!(view.postgres, Postgres::Primary(_)) || gives_up(ctx, attempt) {
        return false;
    }
    let is_stopped = matches!(view.postgres, Postgres::Stopped(_));
    match own_step(ctx, attempt) {
        Some(AttemptStep::Packed { end, .. }) => commit_when_converted(ctx, attempt, end),
        Some(AttemptStep::Stopped { checkpoint }) => {
            ctx.wait_for(Awaited::Conversion);
            if is_stopped && !view.upgrade.needs_revert && is_stored(ctx, attempt) {
                ctx.order(ServerAction::Convert { system_identifier: attempt.system_identifier, checkpoint });
            }
        }
        // Something else has stopped PostgreSQL. The action will say so by failing.
        _ if is_stopped => order_stop(ctx, attempt),
        _ => return false,
    }
    true
}

fn own_step(ctx: &DecisionContext<'_>, attempt: &Upgrade) -> Option<AttemptStep> {
    ctx.view.upgrade.progress?.step_in(attempt)
}

fn deadline(ctx: &DecisionContext<'_>, attempt: &Upgrade) -> Instant {
    ctx.memory.attempt.as_ref().map_or(ctx.now, |known| known.seen_at).after(attempt.max_pause())
}

/// Whether the leader has given the attempt up, now or earlier.
fn gives_up(ctx: &mut DecisionContext<'_>, attempt: &Upgrade) -> bool {
    let earlier = ctx.memory.attempt.as_ref().and_then(|known| known.given_up.clone());
    let Some(cause) = earlier.or_else(|| cause_to_give_up(ctx, attempt)) else {
        ctx.wake_at(deadline(ctx, attempt));
        return false;
    };
    if let Some(known) = &mut ctx.memory.attempt {
        known.given_up = Some(cause.clone());
    }
    ctx.because(Reason::UpgradeGivenUp { cause });
    true
}

fn cause_to_give_up(ctx: &DecisionContext<'_>, attempt: &Upgrade) -> Option<GiveUp> {
    let (view, step) = (ctx.view, own_step(ctx, attempt));
    if ctx.memory.began_upgrade != Some(attempt.system_identifier) || !ctx.names_this_life() {
        return Some(GiveUp::Restarted);
    }
    if view.terminating {
        return Some(GiveUp::Terminating);
    }
    if view.upgrade.wanted != Some(attempt.major) {
        return Some(GiveUp::Cancelled);
    }
    if step == Some(AttemptStep::Failed) || matches!(view.postgres, Postgres::Standby(_)) {
        return Some(GiveUp::StepFailed);
    }
    let awaited = unconverted(ctx, attempt);
    let mut failed =
        ctx.fresh_peers().filter(|said| said.upgrade.step_in(attempt) == Some(AttemptStep::Failed));
    if let Some(said) = failed.find(|said| awaited.contains(&said.member.name)) {
        return Some(GiveUp::MemberFailed { member: said.member.name.clone() });
    }
    let is_packed = matches!(step, Some(AttemptStep::Packed { .. }));
    let unconverted = if is_packed { awaited.into_iter().collect() } else { Vec::new() };
    (ctx.now >= deadline(ctx, attempt)).then_some(GiveUp::TooSlow { unconverted })
}

fn unconverted(ctx: &DecisionContext<'_>, attempt: &Upgrade) -> BTreeSet<MemberName> {
    needed_members_except(ctx, |said| said.upgrade.is_converted_in(attempt))
}

fn commit_when_converted(ctx: &mut DecisionContext<'_>, attempt: &Upgrade, end: Lsn) {
    let dispensable = usize::from(!ctx.holds(Rule::AllConverted));
    if ctx.view.upgrade.converted_to() != Some(attempt.system_identifier) {
        ctx.wait_for(Awaited::Conversion);
    } else if unconverted(ctx, attempt).len() > dispensable || waits_for_passive_member(ctx, attempt) {
        ctx.wait_for(Awaited::ConvertedMembers);
    } else {
        ctx.because(Reason::Upgrading { major: attempt.major });
        ctx.swap(committed(ctx, attempt, end), Purpose::CommitUpgrade);
    }
}

fn waits_for_passive_member(ctx: &mut DecisionContext<'_>, attempt: &Upgrade) -> bool {
    let now = ctx.now;
    let since = ctx.memory.attempt.as_mut().map_or(now, |known| *known.ready_since.get_or_insert(now));
    let until = since.after(PASSIVE_GRACE).min(deadline(ctx, attempt).before(TIME_FOR_COMMIT));
    let is_linking = |said: &Announcement| {
        matches!(said.upgrade.step_in(attempt), Some(AttemptStep::Proven { .. }))
            && !said.upgrade.is_converted_in(attempt)
    };
    ctx.wake_at(until);
    now < until && ctx.fresh_peers().any(|said| said.passive && is_linking(said))
}

/// The first record of the new system, whose log ends at `end`. The electorate stays, because each of its
/// members has everything.
fn committed(ctx: &DecisionContext<'_>, attempt: &Upgrade, end: Lsn) -> Record {
    let record = ctx.record();
    let epoch = record.epoch.next();
    let earlier = record.upgraded.iter().flat_map(|upgraded| upgraded.former.iter().copied());
    let former = earlier.chain(record.system_identifier).collect();
    let mut next = Record {
        system_identifier: Some(attempt.system_identifier),
        epoch,
        leader: Some(LeaderId { stopped: true, ..ctx.this_life() }),
        timeline: Timeline(1),
        fork_lsn: None,
        handover: None,
        fence_xid: None,
        history: Vec::new(),
        history_count: 0,
        written: record.lease_millis.map(|_| end),
        upgraded: Some(Box::new(Upgraded { major: attempt.major, epoch, run: attempt.run, former })),
        ..record.clone()
    };
    next.remember_term(None);
    if let Some(site) = &mut next.site {
        site.notices.start.upgrade(attempt.major, attempt.system_identifier);
    }
    next
}

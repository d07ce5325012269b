//! The decisions of a shadow: receive WAL into the spool, bound its release, and clone anew (§9).
//!
//! A shadow's PostgreSQL has no upstream, and replays only what the driver releases from the spool. Spooled
//! WAL that the leader lacks is deleted. Released WAL cannot be taken back: a rewind would bring the copy to
//! the present. So a shadow that cannot follow first releases what it has, and is then cloned anew.

use crate::action::{ServerAction, StopMode};
use crate::decision::Reason;
use crate::promise::Bootstrap;
use crate::record::Record;
use crate::rules::Rule;
use crate::types::Position;
use crate::view::{Postgres, Spool};
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;
use super::divergence::{Relation, common_end, is_forgotten, relation};
use super::repair;
use super::standby::{RESTART_INTERVAL, clone_leader, start_stopped_standby};
use super::upstream::{may_follow, serving_leader};

/// Whether the copy can go on following the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outlook {
    Follows,
    /// Only a new clone helps. `diverged` is true if the copy holds WAL that the leader lacks.
    NeedsClone {
        diverged: bool,
    },
}

pub(super) fn decide_as_shadow(ctx: &mut DecisionContext<'_>) {
    let view = ctx.view;
    match &view.postgres {
        Postgres::Busy { with } => return ctx.because(Reason::PostgresBusy { with: with.clone() }),
        Postgres::Absent => return clone_leader(ctx),
        Postgres::Unknown { why } => ctx.because(Reason::PostgresUnknown { why: why.clone() }),
        Postgres::Starting => ctx.wait_for(Awaited::Recovery),
        Postgres::Stopped(_) | Postgres::Standby(_) | Postgres::Primary(_) => {}
    }
    if view.promise.rewinding || view.promise.catching_up.is_some() {
        // Nobody can read such a directory, so a hold has nothing to protect.
        if let Postgres::Stopped(_) = view.postgres {
            repair::clone_anew(ctx);
        } else {
            ctx.because(Reason::Waiting { what: Awaited::LeaderToCopy });
            ctx.order_paced(RESTART_INTERVAL, ServerAction::Stop { mode: StopMode::Immediate });
        }
        return;
    }
    let spool = view.spool.as_ref().filter(|_| view.promise.bootstrap == Bootstrap::Member);
    let outlook = if let Some(spool) = spool {
        ctx.out.release_up_to = release_limit(ctx, spool);
        follow_with_spool(ctx, spool)
    } else {
        ctx.because(Reason::WaitingForEndOfLog);
        Outlook::Follows
    };
    let is_held = forbids_clone(ctx);
    if is_held {
        // The hold may have arrived after the stop for a clone. PostgreSQL then starts again.
        ctx.memory.repair = None;
    }
    match (outlook, &view.postgres) {
        (Outlook::NeedsClone { .. }, _) if is_held => ctx.wait_for(Awaited::EndOfHold),
        (Outlook::NeedsClone { diverged }, Postgres::Standby(_) | Postgres::Starting) => {
            repair::replace_copy(ctx, diverged);
        }
        // A copy that does not start must be replaced too.
        (Outlook::NeedsClone { diverged }, Postgres::Stopped(_)) => {
            repair::plan_clone(ctx, diverged);
        }
        _ => {}
    }
    if let Postgres::Stopped(stopped) = &view.postgres {
        start_stopped_standby(ctx, stopped);
    }
}

fn forbids_clone(ctx: &DecisionContext<'_>) -> bool {
    ctx.view.held && ctx.holds(Rule::HoldStopsClone)
}

/// How far WAL may be released: not at all while the shadow is held, and never past a known fork.
fn release_limit(ctx: &DecisionContext<'_>, spool: &Spool) -> Option<Position> {
    if ctx.view.held && !spool.advancing && ctx.holds(Rule::HoldStopsRelease) {
        return None;
    }
    if !ctx.holds(Rule::ReleaseBeforeFork) {
        return Some(spool.end);
    }
    // A later epoch may have begun with a fork that this member has not read yet.
    if ctx.view.peers.values().any(|peer| peer.announcement.record_epoch > ctx.epoch()) {
        return None;
    }
    usable_end(ctx.record(), spool)
}

/// The end of the spooled WAL that continues the copy and that the leader has too. `None` if the copy itself
/// has WAL that the leader lacks, or if the record cannot tell.
fn usable_end(record: &Record, spool: &Spool) -> Option<Position> {
    // After a long delay, the history may no longer know the copy's timeline. The spool then speaks for it.
    let is_in_line =
        relation(record, spool.released) == Relation::InLine || is_forgotten(record, spool.released.timeline);
    common_end(record, spool.end).filter(|end| is_in_line && end.lsn >= spool.released.lsn)
}

/// Keeps the spool in line with the leader's log, and the receiver running.
fn follow_with_spool(ctx: &mut DecisionContext<'_>, spool: &Spool) -> Outlook {
    let record = ctx.record();
    if relation(record, spool.end.max(spool.released)) == Relation::Ahead {
        ctx.wait_for(Awaited::RecordOfTimeline);
        return Outlook::Follows;
    }
    let Some(usable) = usable_end(record, spool) else {
        ctx.because(Reason::Diverged { mine: spool.released });
        return Outlook::NeedsClone { diverged: true };
    };
    let serving = serving_leader(ctx);
    // A raised epoch changes neither the leader's process nor its log, so the receiver goes on.
    let current = spool.receiving.as_ref().filter(|from| {
        let is_recorded =
            record.leader.as_ref().is_some_and(|it| it.member() == from.member && it.boot == from.boot);
        is_recorded && serving.as_ref().is_none_or(|now| now.address == from.address)
    });
    if let Some(from) = current {
        ctx.because(Reason::Following { leader: from.member.clone(), epoch: record.epoch });
        return Outlook::Follows;
    }
    if usable != spool.end {
        ctx.because(Reason::Superseded { epoch: record.epoch });
        ctx.order_paced(RESTART_INTERVAL, ServerAction::TrimSpool { to: usable });
        return Outlook::Follows;
    }
    if let Some(begins) = repair::leader_wal_begins(ctx).filter(|begins| spool.resumes_at < *begins) {
        if !spool.exhausted {
            ctx.wait_for(Awaited::EndOfSpool);
            return Outlook::Follows;
        }
        if !forbids_clone(ctx) {
            ctx.because(Reason::WalRemoved { needs: spool.resumes_at, begins });
        }
        return Outlook::NeedsClone { diverged: false };
    }
    if spool.full {
        ctx.wait_for(Awaited::SpoolRoom);
    } else if may_follow(ctx) {
        match serving {
            Some(from) => {
                ctx.because(Reason::Following { leader: from.member.clone(), epoch: from.epoch });
                ctx.order_paced(RESTART_INTERVAL, ServerAction::Receive { from });
            }
            None => ctx.wait_for(Awaited::LeaderServes),
        }
    }
    Outlook::Follows
}

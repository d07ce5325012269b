//! Chooses the first leader of a cluster that has never had data.
//!
//! A member runs initdb only if it is electable, its volume never had data, and the operator created the
//! record as `uninitialised`. Several members may run initdb, but only one wins the compare-and-swap on the
//! record. The losers can safely wipe their data directories, which never served a client (K15).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::action::{Purpose, ServerAction, StopMode};
use crate::announcement::Condition;
use crate::decision::Reason;
use crate::electorate::Electorate;
use crate::promise::Bootstrap;
use crate::record::{Phase, Record};
use crate::rules::Rule;
use crate::types::{Epoch, Timeline};
use crate::view::Postgres;
use crate::wait_reasons::Awaited;

use super::asynchronous;
use super::context::DecisionContext;

/// A member delays its initdb by this much for each electable member with a lower pod ordinal.
const INITDB_STAGGER: Duration = Duration::from_secs(5);

pub(super) fn initialise_cluster(ctx: &mut DecisionContext<'_>) {
    let view = ctx.view;
    if let Postgres::Primary(_) = view.postgres {
        ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
    }
    if view.promise.bootstrap == Bootstrap::Member && ctx.holds(Rule::InitialiseOnlyUninitialised) {
        ctx.because(Reason::RecordTampered {
            why: "it says that the cluster never had data, and this volume holds a member's: nobody leads"
                .into(),
        });
        return;
    }
    if view.terminating || !super::site::may_create_data(ctx) {
        return;
    }
    if !ctx.is_electable() {
        ctx.because(Reason::NotElectable);
        return;
    }
    let since = *ctx.memory.uninitialised_since.get_or_insert(ctx.now);
    // After initdb, the agent starts PostgreSQL once as a trial, and then stores the system identifier in the
    // promise. Without the identifier, the directory may be incomplete, so initdb must run again.
    let unfinished =
        view.promise.bootstrap == Bootstrap::Unrecorded && view.promise.system_identifier.is_none();
    match &view.postgres {
        Postgres::Stopped(stopped) if !unfinished => {
            ctx.because(Reason::Initialising);
            let epoch = ctx.record().epoch.next().max(view.promise.sealed_below);
            record_first_leader(ctx, epoch, stopped.timeline);
        }
        Postgres::Absent | Postgres::Stopped(_) => {
            if ctx.fresh_peers().any(|said| {
                said.record_epoch > Epoch(0)
                    || matches!(said.condition, Condition::Standby | Condition::Promoted | Condition::Leading)
            }) {
                ctx.wait_for(Awaited::LookAtRecord);
                return;
            }
            let before = ctx
                .electable_peers()
                .filter(|name| (name.ordinal(), *name) < (ctx.me().name.ordinal(), &ctx.me().name));
            let due = since.after(INITDB_STAGGER * u32::try_from(before.count()).unwrap_or(u32::MAX));
            if ctx.now >= due {
                ctx.because(Reason::Initialising);
                ctx.order(ServerAction::Initialise);
            } else {
                ctx.wake_at(due);
                ctx.wait_for(Awaited::LowerOrdinal);
            }
        }
        Postgres::Busy { with } => ctx.because(Reason::PostgresBusy { with: with.clone() }),
        _ => ctx.wait_for(Awaited::DataAtRest),
    }
}

fn record_first_leader(ctx: &mut DecisionContext<'_>, epoch: Epoch, timeline: Timeline) {
    let mut first = Record {
        phase: Phase::Running,
        system_identifier: ctx.view.promise.system_identifier,
        epoch,
        leader: Some(ctx.this_life()),
        timeline,
        fork_lsn: None,
        electorates: vec![Electorate::new(ctx.me().clone(), BTreeSet::new(), 0)],
        handover: None,
        fence_xid: None,
        lease_millis: asynchronous::lease_millis(ctx),
        ..ctx.record().clone()
    };
    first.lease_uid = match &ctx.view.record {
        crate::view::RecordView::Known { lease_uid, .. } => Some(lease_uid.clone()),
        _ => first.lease_uid,
    };
    first.remember_term(None);
    super::site::begin_unconfirmed(ctx, &mut first);
    ctx.swap(first, Purpose::Bootstrap);
}

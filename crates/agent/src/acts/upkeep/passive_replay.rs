//! Keeps the replay of a passive member or of a standby site going.
//!
//! A reporting member lets replay wait for queries. It ends them only if waiting would cost the member its
//! copy: while it has yet to follow a new leader, or when the waiting WAL is about to fill its volume.
//! At a standby site, a pending takeover also ends them, and a user's pause.

use ha::{RecordView, Standby, View};
use postgres::failover::seal::resume_replay;
use postgres::replication::conflicts::{Suspects, end_blocking_sessions};

use super::paused_replay::check_pause;
use crate::member::context::Context;
use crate::server::server_facts::ReplayState;

/// Whether queries block replay at a time when it must not wait.
pub(super) fn must_unblock(context: &Context, view: &View, standby: &Standby) -> bool {
    // PostgreSQL connects to a new leader only after it has replayed all WAL of the former one.
    let has_new_leader =
        matches!(&view.record, RecordView::Known { record, .. } if standby.timeline < record.timeline);
    context.server.facts.get().replay == ReplayState::Blocked
        && (has_new_leader || context.server.is_nearly_full())
}

pub(super) async fn unblock(context: &Context) -> anyhow::Result<()> {
    if context.site.awaits_replay() && context.server.facts.get().replay == ReplayState::Paused {
        end_pause(context).await?;
    }
    end_blocking_queries(context).await
}

/// Leaves a pause for too low a parameter to the restart, because PostgreSQL would exit on resuming it.
async fn end_pause(context: &Context) -> anyhow::Result<()> {
    check_pause(context).await?;
    if !context.server.facts.get().is_below_floors {
        resume_replay(&*context.server.session().await?).await?;
        tracing::warn!("resumed the paused replay, because this site takes over");
    }
    Ok(())
}

async fn end_blocking_queries(context: &Context) -> anyhow::Result<()> {
    let sessions =
        end_blocking_sessions(&*context.server.session().await?, Suspects::OpenTransactions).await?;
    if sessions > 0 {
        let why = if context.site.awaits_replay() {
            "this site takes over"
        } else if context.server.is_nearly_full() {
            "less than a tenth of the volume is left"
        } else {
            "another member has become the primary"
        };
        tracing::warn!(sessions, why, "ended the open transactions, because they blocked replay");
    }
    Ok(())
}

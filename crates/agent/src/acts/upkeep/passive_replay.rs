//! Keeps the replay of a passive member going.
//!
//! A reporting member lets replay wait for queries. It ends them only if waiting would cost the member its
//! copy: while it has yet to follow a new leader, or when the waiting WAL is about to fill its volume.
//!
//! No roll-out waits for a passive member. So the primary may get a higher `max_connections` first, and the
//! member's replay then pauses until it restarts (P19).

use ha::{RecordView, Standby, View};
use postgres::replication::conflicts::{Suspects, end_blocking_sessions};
use postgres::settings::parameters::in_use;

use super::Upkeep;
use crate::acts::context::Context;
use crate::server::server_facts::ReplayState;

/// Returns the task that the state of replay calls for.
pub(super) fn needed_task(context: &Context, view: &View, standby: &Standby) -> Option<Upkeep> {
    match context.server.facts.get().replay {
        ReplayState::Paused => Some(Upkeep::PausedReplay),
        ReplayState::Blocked => {
            // PostgreSQL connects to a new leader only after it has replayed all WAL of the former one.
            let has_new_leader = matches!(&view.record, RecordView::Known { record, .. } if standby.timeline < record.timeline);
            (has_new_leader || context.server.is_nearly_full()).then_some(Upkeep::BlockedReplay)
        }
        ReplayState::Running => None,
    }
}

pub(super) async fn end_blocking_queries(context: &Context) -> anyhow::Result<()> {
    let sessions =
        end_blocking_sessions(&*context.server.session().await?, Suspects::OpenTransactions).await?;
    if sessions > 0 {
        let why = if context.server.is_nearly_full() {
            "less than a tenth of the volume is left"
        } else {
            "another member has become the primary"
        };
        tracing::warn!(sessions, why, "ended the open transactions, because they blocked replay");
    }
    Ok(())
}

/// Finds out whether only a restart ends the pause. A pause that a user has asked for stays.
pub(super) async fn check_pause(context: &Context) -> anyhow::Result<()> {
    // PostgreSQL writes the primary's values to the control file before it pauses.
    let needed = context.server.read_control_file(&context.server.binaries()?).await?.standby_floors;
    let names: Vec<&str> = needed.keys().map(String::as_str).collect();
    for (name, value) in in_use(&*context.server.session().await?, &names).await? {
        if needed.get(&name) > Some(&value.parse()?) {
            tracing::info!(name, "replay has paused, because a parameter is lower than on the primary");
            context.server.facts.update(|facts| facts.is_below_floors = true);
        }
    }
    Ok(())
}

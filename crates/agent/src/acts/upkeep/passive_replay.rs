//! Keeps the replay of a passive member going.
//!
//! A reporting member lets replay wait for queries. It ends them only if waiting would cost the member its
//! copy: while it has yet to follow a new leader, or when the waiting WAL is about to fill its volume.

use ha::{RecordView, Standby, View};
use postgres::replication::conflicts::{Suspects, end_blocking_sessions};

use crate::acts::context::Context;
use crate::server::server_facts::ReplayState;

/// Whether queries block replay at a time when it must not wait.
pub(super) fn must_unblock(context: &Context, view: &View, standby: &Standby) -> bool {
    // PostgreSQL connects to a new leader only after it has replayed all WAL of the former one.
    let has_new_leader =
        matches!(&view.record, RecordView::Known { record, .. } if standby.timeline < record.timeline);
    context.server.facts.get().replay == ReplayState::Blocked
        && (has_new_leader || context.server.is_nearly_full())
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

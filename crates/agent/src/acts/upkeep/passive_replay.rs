//! Keeps the replay of a passive member or of a standby site going.
//!
//! A reporting member lets replay wait for queries. It ends them only if waiting would cost the member its
//! copy: while it has yet to follow a new leader, or when the waiting WAL is about to fill its volume.
//! At a standby site, a pending takeover also ends them, and a user's pause.

use ha::{RecordView, Standby, View};
use postgres::failover::seal::resume_replay;
use postgres::replication::conflicts::{Suspects, end_blocking_sessions};

use super::paused_replay::check_pause;
use crate::member::Member;
use crate::server::server_facts::ReplayState;
use crate::sites::SiteContext;

/// Whether queries block replay at a time when it must not wait.
pub(super) fn must_unblock(member: &Member, view: &View, standby: &Standby) -> bool {
    // PostgreSQL connects to a new leader only after it has replayed all WAL of the former one.
    let has_new_leader =
        matches!(&view.record, RecordView::Known { record, .. } if standby.timeline < record.timeline);
    member.server.facts.get().replay == ReplayState::Blocked
        && (has_new_leader || member.server.is_nearly_full())
}

pub(super) async fn unblock(member: &Member, site: &SiteContext) -> anyhow::Result<()> {
    if site.awaits_replay() && member.server.facts.get().replay == ReplayState::Paused {
        end_pause(member).await?;
    }
    end_blocking_queries(member, site).await
}

/// Leaves a pause for too low a parameter to the restart, because PostgreSQL would exit on resuming it.
async fn end_pause(member: &Member) -> anyhow::Result<()> {
    check_pause(member).await?;
    if !member.server.facts.get().is_below_floors {
        resume_replay(&*member.server.session().await?).await?;
        tracing::warn!("resumed the paused replay, because this site takes over");
    }
    Ok(())
}

async fn end_blocking_queries(member: &Member, site: &SiteContext) -> anyhow::Result<()> {
    let sessions =
        end_blocking_sessions(&*member.server.session().await?, Suspects::OpenTransactions).await?;
    if sessions > 0 {
        let why = if site.awaits_replay() {
            "this site takes over"
        } else if member.server.is_nearly_full() {
            "less than a tenth of the volume is left"
        } else {
            "another member has become the primary"
        };
        tracing::warn!(sessions, why, "ended the open transactions, because they blocked replay");
    }
    Ok(())
}

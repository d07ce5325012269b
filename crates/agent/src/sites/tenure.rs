//! The acts with which a member leaves one tenure and enters the next.

use anyhow::{Context as _, ensure};
use ha::site::{Notices, StartNotice};
use ha::{Record, StopMode};
use postgres::files::durable::run_in_order;
use postgres::replication::subscriptions;
use postgres::wal::fed_files;

use crate::acts::stop::stop_postgres;
use crate::acts::upkeep::passwords::apply_secrets;
use crate::backups::major_upgrade::forget_old_archive;
use crate::member::Member;

/// Stores that this site was replaced, so that this member does not lead again even without the API server.
pub(super) async fn resign(member: &Member, notices: Box<Notices>) -> anyhow::Result<()> {
    tracing::warn!(by = notices.start.site, "this site was replaced, and accepts no more writes");
    member.promise.update(move |promise| promise.site.replaced_by = Some(notices)).await?;
    Ok(())
}

/// Lets this copy follow the tenure of `start`. It checks the end of the WAL again under the lock, because a
/// copy that the feed has taken past the fork would replay the new WAL without an error, and have wrong rows.
pub(super) async fn join(member: &Member, start: StartNotice) -> anyhow::Result<()> {
    let _wal = member.wal_lock.lock().await;
    let record = member.protocol.last_known_record().filter(|it| it.start_notice() == Some(&start));
    let record = record.context("the active site has changed meanwhile")?;
    let end = member.server.facts.get().end.context("the end of the WAL is not known")?;
    ensure!(
        member.promise.get().tenure().is_some_and(|copy| start.continues(copy, end)),
        "the WAL has diverged at {end}"
    );
    let wal = member.server.layout.wal();
    if fed_files::has_timelines_above(&wal, end.timeline)? {
        // They hold no record, but the new tenure may use their IDs, and PostgreSQL may have read their
        // histories.
        stop_postgres(member, StopMode::Immediate).await?;
        run_in_order(move || fed_files::remove_timelines_above(&wal, end.timeline)).await??;
    }
    forget_old_archive(&member.backups.archiving).await?;
    let me = member.id();
    let boot = member.server.postmaster.boot();
    let note = move |promise: &mut ha::Promise| {
        promise.keep(&record, &me, boot);
        promise.planted.clear();
        promise.join(start);
    };
    member.promise.update(note).await?;
    Ok(())
}

/// Call this before a primary's gate opens. Clients of this site log in with its own Secrets.
pub(crate) async fn prepare_opening(member: &Member, record: &Record) -> anyhow::Result<()> {
    let Some(takeover) =
        record.site.as_ref().and_then(|site| site.progress.takeover()).filter(|it| !it.has_served)
    else {
        return Ok(());
    };
    if takeover.is_forced {
        // They have confirmed rows that are lost, and would go on behind them.
        subscriptions::disable_all(&*member.server.session().await?).await?;
    }
    if let Err(error) = apply_secrets(member).await {
        tracing::warn!(error = format!("{error:#}"), "the passwords are applied after clients are admitted");
    }
    Ok(())
}

//! Separates a copy of the volumes, as Velero makes it in another namespace, from its original.
//!
//! The copy's subscriptions would consume or drop the original's slots, and its jobs would run twice. Volumes that
//! were moved look the same, so their user has to turn both on again.

use postgres::catalog::cron_jobs;
use postgres::catalog::home::Home;
use postgres::replication::subscriptions;

use crate::member::Member;

/// Call this on a primary before its outgoing gate opens. The note is written last, so the next primary repeats
/// whatever a crash or a failover has left undone.
pub(super) async fn prepare_opening(member: &Member) -> anyhow::Result<()> {
    // The settings are copied too, so only the pod knows its namespace for sure.
    let namespace = member.config.namespace.clone();
    let own = Home { namespace, identity: member.settings()?.cluster.identity.clone() };
    let session = member.server.session().await?;
    match Home::read(&session).await? {
        Some(noted) if noted == own => return Ok(()),
        Some(noted) if own.is_copy_of(&noted) => {
            let jobs = Box::pin(cron_jobs::deactivate_all(&member.server.layout)).await?;
            let slots = subscriptions::detach_all(&session).await?.join(", ");
            tracing::warn!(
                from = noted.namespace,
                slots,
                ?jobs,
                "these volumes come from another namespace, where the original may still run; so the subscriptions \
                 are disabled and no longer use their publishers' slots, and the jobs of pg_cron are inactive"
            );
        }
        Some(_) | None => {}
    }
    // A preloaded library that refuses the statement must not keep clients out.
    if let Err(error) = own.write(&session).await {
        tracing::warn!(%error, "the data does not name its namespace; the next primary tries again");
    }
    Ok(())
}

//! Sets `synchronous_standby_names` and verifies that the value is in effect (§4 step 7a).

use std::time::Duration;

use anyhow::ensure;
use ha::{Names, Record};
use postgres::replication::logical_slots::consumers::end_slot_holders;
use postgres::replication::standby_names::{NamesError, apply_standby_names};
use postgres::replication::standbys::end_walsenders;

use crate::member::Member;

/// Covers all steps of [`apply_standby_names`] together. After a timeout, the act is repeated.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Until the change is verified, the agent reports the standby names as `Names::Unknown`.
pub(crate) async fn set_standby_names(member: &Member, names: &Names) -> anyhow::Result<()> {
    let from = member.server.facts.get().names;
    if from == *names {
        return Ok(());
    }
    keep_record_with_names(member, names).await?;
    apply_names(member, &from, names).await
}

/// Saves the record in this member's promise before the standby names change. If the record is not known
/// right now, checks that the copy in the promise already calls for `names`.
///
/// Suppose that the leader adds a standby to the record and puts it into the standby names without saving the
/// record. The new standby alone acknowledges a commit. Then the record is deleted, and the leader's agent
/// dies before any peer has read that version. The operator rebuilds the record from the members' promises,
/// and gets a version without the new standby. An election could now leave that standby out and lose the
/// commit (§2, simulator scenario `names-before-keeping`).
async fn keep_record_with_names(member: &Member, names: &Names) -> anyhow::Result<()> {
    let (me, boot) = (member.id(), member.server.postmaster.boot());
    if let Some(record) = member.record.get().record().cloned() {
        return member.promise.update(move |promise| promise.keep(&record, &me, boot)).await.map(drop);
    }
    let durable = member.promise.get().last_record;
    let stored_names = durable.as_ref().and_then(Record::current_electorate).map(ha::names_for);
    ensure!(
        stored_names.as_ref() == Some(names),
        "the record is not known, and its copy on this volume has other synchronous standbys"
    );
    Ok(())
}

/// Verifies `synchronous_standby_names` after a start as primary. Having the value in the configuration is
/// not enough: commits wait for standbys only after the checkpointer has set a flag in shared memory.
pub(crate) async fn verify_at_start(member: &Member, names: &Names) -> anyhow::Result<()> {
    let session = member.server.session().await?;
    apply_names(member, &Names::Unknown, names).await?;
    // The gate opens only when a quorum has flushed a WAL record that was written after this start. After a
    // clean stop, PostgreSQL starts without writing any WAL, so write a WAL record here (I13).
    let first = postgres::failover::promote::write_first_record(&session).await?;
    let fence = postgres::failover::promote::fence_xid(&session).await?;
    member.server.facts.update(|facts| {
        facts.first_record = Some(first);
        facts.fence_xid = Some(fence);
    });
    Ok(())
}

async fn apply_names(member: &Member, from: &Names, names: &Names) -> anyhow::Result<()> {
    let session = member.server.session().await?;
    member.server.facts.update(|facts| facts.names = Names::Unknown);
    let settings = member.configuration(None, names, member.server.facts.get().gate_state())?;
    let applied = apply_standby_names(&member.server.layout, &session, &settings, from, RELOAD_TIMEOUT).await;
    if matches!(applied, Err(NamesError::Connect(_))) {
        // Nothing was written. Unknown names would become the placeholder with the next configuration.
        member.server.facts.update(|facts| facts.names = from.clone());
    }
    applied?;
    // Each walsender picks up the new `synchronous_standby_names` at an unknown time. So terminate the
    // walsenders: their replacements start with the new value (§6).
    end_walsenders(&session).await?;
    if settings.protocol.slot_failover.is_some() && ha::must_end_consumers(from, names) {
        end_slot_holders(&session, RELOAD_TIMEOUT).await?;
    }
    member.server.facts.update(|facts| facts.names = names.clone());
    Ok(())
}

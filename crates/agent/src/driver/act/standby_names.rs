//! Puts `synchronous_standby_names` in force, and proves it (rule 7a).

use std::time::Duration;

use anyhow::ensure;
use ha::{Gate, Names, Record};
use postgres::replication::standby_names::put_in_force;
use postgres::replication::standbys::end_walsenders;
use postgres::settings::GateState;

use crate::driver::context::Context;

/// Placeholder, proof and real names need three reloads at most. A timeout stops no work: the act is repeated.
const BOUND: Duration = Duration::from_secs(10);

/// Puts these names in force. Until that is proved, the names in force count as unknown.
pub(super) async fn set_standby_names(context: &Context, names: &Names) -> anyhow::Result<()> {
    let from = context.server_facts.get().names;
    if from == *names {
        return Ok(());
    }
    keep_record_with_names(context, names).await?;
    put_names_in_force(context, &from, names).await
}

/// Stores the record with these names on this disk before commits rest on them. If the record is lost, it is rebuilt
/// from what members keep, and nobody else may have seen this version of it (§2; scenario `names-before-keeping`).
async fn keep_record_with_names(context: &Context, names: &Names) -> anyhow::Result<()> {
    let (me, boot) = (context.member(), context.postmaster.boot());
    if let Some(record) = context.record.get().record().cloned() {
        return context.promise.update(move |promise| promise.keep(&record, &me, boot)).await.map(drop);
    }
    let durable = context.promise.get().last_record;
    let says = durable.as_ref().and_then(Record::current_electorate).map(ha::names_for);
    ensure!(
        says.as_ref() == Some(names),
        "the record is not known, and the copy on this volume has other names"
    );
    Ok(())
}

/// After a start as primary: the names were in the file from the first moment, but the checkpointer sets the flag
/// that makes commits wait at its own time. So they are proved as after a change from empty names.
pub(super) async fn verify_at_start(context: &Context, names: &Names) -> anyhow::Result<()> {
    let session = context.session().await?;
    put_names_in_force(context, &Names::Unknown, names).await?;
    // A primary that was stopped cleanly writes no record by itself when it starts (I13).
    let first = postgres::promote::write_first_record(&session).await?;
    let fence = postgres::promote::fence_xid(&session).await?;
    context.server_facts.update(|facts| {
        facts.first_record = Some(first);
        facts.fence_xid = Some(fence);
    });
    Ok(())
}

async fn put_names_in_force(context: &Context, from: &Names, names: &Names) -> anyhow::Result<()> {
    let session = context.session().await?;
    context.server_facts.update(|facts| facts.names = Names::Unknown);
    let access =
        if context.server_facts.get().gate == Gate::Open { GateState::Open } else { GateState::Closed };
    let settings = context.configuration(None, names, access)?;
    put_in_force(&context.layout, &session, &settings, from, BOUND).await?;
    // Each walsender has its own copy of the value, read at its own time: a new one reads the present value (§6).
    end_walsenders(&session, None).await?;
    context.server_facts.update(|facts| facts.names = names.clone());
    Ok(())
}

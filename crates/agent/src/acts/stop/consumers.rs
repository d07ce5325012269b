//! Stops the writes before the stop for a major upgrade, so that consumers of logical slots can confirm them all.

use std::time::Duration;

use postgres::Session;
use postgres::replication::logical_slots::drain::{drain_slots, has_consumers};
use postgres::settings::GateState;
use postgres::settings::reload::reload;

use super::SQL_TIMEOUT;
use crate::acts::replication::gate::set_outgoing_gate;
use crate::member::Member;

/// Twice what the upgrade's check allows a consumer, because a late commit needs another confirmation.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// May leave the gate closed although the facts say that it is open. Otherwise the leader would halt decoding.
pub(super) async fn await_confirmations(member: &Member, session: &Session) -> anyhow::Result<()> {
    if !has_consumers(session).await? {
        return Ok(());
    }
    let (layout, names) = (&member.server.layout, member.server.facts.get().names);
    member.configuration(None, &names, GateState::Closed)?.write_hba(layout).await?;
    reload(layout, session, SQL_TIMEOUT).await?;
    set_outgoing_gate(member, GateState::Closed).await?;
    let max_pause =
        Duration::from_millis(member.settings()?.upgrade.as_ref().map_or(0, |it| it.max_pause_ms));
    tokio::time::timeout(max_pause, drain_slots(session, CONFIRMATION_TIMEOUT)).await??;
    tracing::info!("the consumers have confirmed every commit");
    Ok(())
}

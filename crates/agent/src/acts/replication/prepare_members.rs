//! Creates slots and replication roles for members that want to clone or follow.

use std::collections::BTreeSet;
use std::time::Duration;

use ha::{Incarnation, MemberId};
use postgres::catalog::roles::own_rights::restore_member_rights;
use postgres::catalog::roles::{ensure_member_group, ensure_member_roles};
use postgres::failover::gate::admit_members;
use postgres::replication::slots::{ensure_slots, slots};

use crate::member::Member;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn prepare_members(member: &Member, members: &BTreeSet<MemberId>) -> anyhow::Result<()> {
    let mut wanted: BTreeSet<Incarnation> = members.iter().map(|member| member.incarnation).collect();
    let session = member.server.session().await?;
    ensure_member_group(&session).await?;
    ensure_member_roles(&session, &wanted).await?;
    // A stream rarely needs this, so a user's lock must not hold it back. The upkeep of slots tries again.
    if let Err(error) = restore_member_rights(&session).await {
        tracing::warn!(error = telemetry::report(&error), "the members' roles may lack rights");
    }
    let created = ensure_slots(&session, &wanted).await;
    if created.is_err() {
        // If no slot is free for one member, those that have one must still be admitted.
        let existing = slots(&session).await?;
        wanted.retain(|member| existing.iter().any(|slot| slot.member == *member && !slot.is_lost()));
    }
    if member.server.facts.get().gate == ha::Gate::Open {
        crate::acts::upkeep::access::survey_once_per_run(member).await;
    }
    member.server.facts.update(|facts| facts.prepared.extend(&wanted));
    let facts = member.server.facts.get();
    let settings = member.configuration(None, &facts.names, facts.gate_state())?;
    admit_members(&member.server.layout, &session, &settings, RELOAD_TIMEOUT).await?;
    created?;
    Ok(())
}

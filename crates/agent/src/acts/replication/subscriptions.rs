//! Lets a subscription into the cluster confirm only what every later primary has (S10).
//!
//! It must wait for the standbys at each commit, and must not connect before the gate opens. Both apply
//! whenever the rules for logical slots do. Otherwise subscriptions are only reported.

use std::time::Duration;

use postgres::replication::subscriptions::{Subscription, list_subscriptions, make_synchronous};
use postgres::settings::GateState;
use postgres::settings::parameters::lowered_synchronous_commit;
use postgres::{Binaries, Session};

use super::logical_slots::rules_apply;
use crate::acts::context::Context;
use crate::server::server_facts::LogicalMode;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);

/// A server gets its outgoing gate together with `wal_level = logical`, so the gate needs no restart of its own.
pub(crate) async fn prepare_start(context: &Context, binaries: &Binaries) -> anyhow::Result<()> {
    let is_logical = context.server.facts.get().logical_mode.is_some_and(|mode| mode != LogicalMode::Off);
    let (gate, is_needed) =
        (context.config.places.outgoing_gate(), is_logical && !context.config.is_passive());
    if is_needed {
        gate.install(binaries).await?;
    } else {
        gate.uninstall().await?;
    }
    context.server.facts.update(|facts| facts.has_outgoing_gate = is_needed);
    Ok(())
}

/// Close it after the gate for clients, and open it before. Then no crash leaves it closed on a member that serves.
pub(crate) async fn set_outgoing_gate(context: &Context, state: GateState) -> anyhow::Result<()> {
    if context.server.facts.get().has_outgoing_gate {
        context.config.places.outgoing_gate().set(state).await?;
    }
    Ok(())
}

/// Changes `synchronous_commit = off` to `on`. A subscription that cannot be changed, for example because a user
/// has locked it, does not fail the task. It stays in [`describe_lowered_durability`].
pub(crate) async fn make_all_synchronous(context: &Context) -> anyhow::Result<()> {
    let subscriptions =
        list_subscriptions(&Session::open(&context.server.layout, SQL_TIMEOUT).await?).await?;
    context.findings.update(|findings| findings.changed_subscriptions.clear());
    for subscription in subscriptions.iter().filter(|it| it.is_asynchronous) {
        match change_subscription(context, subscription).await {
            Ok(()) => {
                tracing::info!(%subscription, "made a subscription wait for standbys");
                context
                    .findings
                    .update(|findings| findings.changed_subscriptions.push(subscription.to_string()));
            }
            Err(error) => {
                tracing::warn!(%subscription, error = format!("{error:#}"), "a subscription stays asynchronous");
            }
        }
    }
    Ok(())
}

async fn change_subscription(context: &Context, subscription: &Subscription) -> anyhow::Result<()> {
    let session = Session::open_database(&context.server.layout, &subscription.database, SQL_TIMEOUT).await?;
    Ok(make_synchronous(&session, &subscription.name).await?)
}

/// One message for each role, database and subscription whose commits a failover can lose.
pub(crate) async fn describe_lowered_durability(
    context: &Context,
    session: &Session,
) -> anyhow::Result<Vec<String>> {
    let mut lowered = lowered_synchronous_commit(session).await?;
    let remedy = match (rules_apply(context), context.server.facts.get().has_outgoing_gate) {
        (true, true) => return Ok(lowered.iter().map(ToString::to_string).collect()),
        (true, false) => "until the members have restarted for spec.logicalReplication",
        (false, _) => "unless you enable spec.logicalReplication",
    };
    let mut unprotected = Vec::new();
    for enabled in list_subscriptions(session).await?.iter().filter(|it| it.is_enabled) {
        let identity = (Some(&enabled.database), Some(&enabled.name));
        lowered.retain(|it| (it.database.as_ref(), it.subscription.as_ref()) != identity);
        unprotected.push(format!("{enabled}: a failover can lose its rows, {remedy}"));
    }
    Ok(lowered.iter().map(ToString::to_string).chain(unprotected).collect())
}

//! Reconfigures the running server: parameters, certificates, and the WAL limits that follow from the volume's size.

use std::collections::BTreeMap;
use std::time::Duration;

use ha::Gate;
use postgres::Session;
use postgres::command::controldata;
use postgres::parameters::pending_restart;
use postgres::reload::{ReloadError, reload};
use postgres::settings::{GateState, floors};

use crate::driver::cluster_config::ClusterConfig;
use crate::driver::context::Context;
use crate::driver::hba_secret;
use crate::driver::parameters::{GivenConfiguration, ValidationExtent};

/// Timeout of a statement and of the reload.
const BOUND: Duration = Duration::from_secs(5);
/// Timeout for reading the control file.
const CONTROL: Duration = Duration::from_secs(10);

/// Writes the configuration for the present role and reloads it. If PostgreSQL refuses new parameters, the former
/// ones come back.
pub(in crate::driver) async fn update_configuration(context: &Context) -> anyhow::Result<()> {
    let known = context.cluster_config.get();
    let wanted = context.settings()?.postgres.clone();
    let before = context.parameters.get().accepted;
    let binaries = context.binaries()?;
    context.segment_size().await?;
    let retention = context.retention();
    let (cluster_config, layout) = (&context.cluster_config, &context.layout);
    let taken = context
        .parameters
        .check_and_accept(&wanted, cluster_config, &binaries, layout, ValidationExtent::File)
        .await?;
    let session = context.session().await?;
    match apply_configuration(context, &session).await {
        Err(error) if taken => {
            let Some(ReloadError::Problems { problems }) = error.downcast_ref() else { return Err(error) };
            context.parameters.refuse(&wanted, problems.clone());
            context.parameters.update(|state| state.accepted.clone_from(&before));
            if let Some(before) = &before {
                context.parameters.accept(before).await?;
                context.parameters.refuse(&wanted, problems.clone());
            }
            apply_configuration(context, &session).await?;
        }
        other => other?,
    }
    // PostgreSQL accepts connections, so a rewound directory is consistent by now and needs no particular leader any
    // more.
    context.promise.update(|promise| promise.catching_up = None).await?;
    // Query in a session that was opened after the reload.
    let session = Session::open(&context.layout, BOUND).await?;
    let pending = pending_restart(&session).await?;
    let version: String = session.value("read the version", "SHOW server_version", &[]).await?;
    let version = version.split_whitespace().next().map(str::to_owned);
    if pending.is_empty() {
        context.parameters.mark_proven().await?;
    } else {
        tracing::info!(?pending, "parameters wait for a restart");
    }
    let run = context.server_facts.get().run;
    let wishes = context.parameters.accepted_or(&wanted);
    let (secret, options) = (wishes.hba_secret.clone(), context.cluster_config.hba_options_directory());
    tokio::task::spawn_blocking(move || hba_secret::remove_other_options(secret.as_deref(), &options))
        .await??;
    context.parameters.update(|state| {
        state.pending_restart = pending;
        state.version = version;
        let ClusterConfig { tls_generation, hba_secret, .. } = known;
        state.given = Some(GivenConfiguration { run, wishes, tls_generation, hba_secret, retention });
    });
    Ok(())
}

/// The minimum values of this member's parameters. A primary has none, because it is lowered first. A standby needs the
/// values that its WAL requires, which drop after the primary was lowered (P19).
pub(in crate::driver) async fn parameter_floors(
    context: &Context,
    recovers: bool,
) -> anyhow::Result<BTreeMap<String, u64>> {
    if !recovers {
        return Ok(BTreeMap::new());
    }
    let binaries = context.binaries()?;
    let control = controldata::read(&binaries, &context.layout.data(), CONTROL).await?;
    let facts = context.server_facts.get();
    let settings = context.configuration(facts.upstream.as_ref(), &facts.names, GateState::Closed)?;
    Ok(floors(&control, &settings.user.effective(), binaries.major()))
}

async fn apply_configuration(context: &Context, session: &Session) -> anyhow::Result<()> {
    let recovers: bool = session.value("ask whether it recovers", "SELECT pg_is_in_recovery()", &[]).await?;
    let lowest = parameter_floors(context, recovers).await?;
    context.server_facts.update(|facts| facts.floors = lowest);
    let facts = context.server_facts.get();
    let access = if facts.gate == Gate::Open { GateState::Open } else { GateState::Closed };
    let settings = context.configuration(facts.upstream.as_ref(), &facts.names, access)?;
    settings.write(&context.layout).await?;
    // Reload even if no file of the configuration has changed, because the certificates may have.
    reload(&context.layout, session, BOUND).await?;
    Ok(())
}
